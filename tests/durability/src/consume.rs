//! A consumer. It leases one or more partitions and acks all, some or none of the messages. Some messages it reports as
//! failed or returns for a retry. In the auto-ack group the pop itself acks the messages, in the moving group a
//! [transaction](crate::transact).

use std::{
    collections::BTreeMap,
    sync::atomic::Ordering,
    thread,
    time::{Duration, Instant},
};

use queen_testing::Random;

use crate::{
    history::{Ack, AckItem, AckStatus, DeliveredMessage, Delivery, Group, Lease, MessageNumber},
    load::{LEASE, Shared},
    transact,
    wire::{AckRequest, Client, Pop, PoppedMessage},
};

/// The largest number of messages that are moved at once. A transaction takes longer than an ack, so it has more of them.
const MOVED_MAX: u64 = 100;

/// Pops until the consumers are told to stop. `stream` is the consumer's number, and that of its random numbers.
pub fn run(shared: &Shared, mut client: Client, group: Group, stream: u64) {
    let mut random = Random::stream(shared.seed, stream);
    while !shared.stop_consumers.load(Ordering::Relaxed) {
        let leases = group != Group::AutoAck;
        let name = group_name(group);
        let pop = Pop {
            group: &name,
            batch: random.within(1..=if group == Group::Moving { MOVED_MAX } else { 30 }) as usize,
            partitions: random.within(1..=3) as usize,
            wait_ms: random.within(0..=800),
            lease_s: leases.then_some(LEASE.as_secs()),
        };
        let sent_ns = shared.now_ns();
        let (lease_id, messages) = match client.pop(&pop) {
            Ok(popped) => popped,
            Err(error) => {
                if !leases {
                    shared.history().lost_pops.push(pop.batch);
                }
                shared.record_delivery();
                shared.record_error(error);
                continue;
            }
        };
        let answered_ns = shared.now_ns();
        if messages.is_empty() {
            shared.record_empty_pop(stream, sent_ns);
            if !leases && client.was_closed() {
                shared.history().interrupted_pops.push((answered_ns, pop.batch));
            }
            // A consumer that does not wait for messages would otherwise poll as fast as it can.
            thread::sleep(Duration::from_millis(random.within(1..=10)));
            continue;
        }
        let batches = split_by_partition(shared, messages);
        // Unknown messages are recorded in the history but never acked. An unknown message at the end of its partition
        // would be redelivered for ever. So it does not count as a delivery, or the run would never end.
        if batches.iter().flat_map(|batch| &batch.seen).any(|seen| seen.message.is_some()) {
            shared.record_delivery();
        } else {
            shared.record_empty_pop(stream, sent_ns);
        }
        let delivery = |batch: &PartitionBatch| Delivery {
            group,
            partition: batch.partition,
            partition_id: batch.partition_id.clone(),
            lease: leases.then(|| Lease { id: lease_id.clone(), lasts_ns: LEASE.as_nanos() as u64 }),
            sent_ns,
            answered_ns,
            messages: batch.seen.clone(),
        };
        shared.history().deliveries.extend(batches.iter().map(delivery));
        match group {
            Group::AutoAck => {}
            Group::Moving => transact::move_all(shared, &mut client, &lease_id, &batches, &mut random),
            Group::Leased(_) => {
                for batch in &batches {
                    acknowledge(shared, &mut client, group, &lease_id, batch, &mut random);
                }
            }
        }
    }
}

/// Messages of one partition from one pop.
pub struct PartitionBatch {
    /// The number of the partition.
    pub partition: usize,
    /// The id of the partition.
    pub partition_id: String,
    /// The messages in the order of the response.
    pub seen: Vec<DeliveredMessage>,
    /// Their transaction ids.
    pub transaction_ids: Vec<String>,
    /// The first message that must fail until it becomes a dead letter, as an index into `seen`.
    first_failing: Option<usize>,
}

/// Groups the messages of a pop by partition and identifies them.
fn split_by_partition(shared: &Shared, messages: Vec<PoppedMessage>) -> Vec<PartitionBatch> {
    let history = shared.history();
    let mut batches: BTreeMap<String, PartitionBatch> = BTreeMap::new();
    for popped in messages {
        // A message with the payload of another one, or from another partition, is not identified.
        let message = history.identify(&popped);
        let PoppedMessage { transaction_id, message_id, partition, partition_id, offset, .. } = popped;
        let number = partition.strip_prefix('p').and_then(|number| number.parse().ok()).unwrap_or(usize::MAX);
        let batch = batches.entry(partition).or_insert_with(|| PartitionBatch {
            partition: number,
            partition_id,
            seen: Vec::new(),
            transaction_ids: Vec::new(),
            first_failing: None,
        });
        if batch.first_failing.is_none() && message.is_some_and(|message| history.always_fails(message)) {
            batch.first_failing = Some(batch.seen.len());
        }
        batch.seen.push(DeliveredMessage { message, message_id, offset });
        batch.transaction_ids.push(transaction_id);
    }
    batches.into_values().collect()
}

/// How a consumer acks the messages of a partition.
enum AckPattern {
    /// Completes all messages in one request.
    All,
    /// Completes the first messages, one by one, and lets the lease expire for the rest.
    Prefix(usize),
    /// Completes all messages except one, which fails or is returned for a retry.
    AllExcept(usize, AckStatus),
    /// Acks nothing and lets the lease expire.
    Nothing,
}

impl AckPattern {
    fn choose(count: usize, random: &mut Random) -> Self {
        let one = random.below(count);
        match random.within(1..=100) {
            1..=75 => Self::All,
            76..=82 => Self::Prefix(one + 1),
            83..=90 => Self::AllExcept(one, AckStatus::Failed),
            91..=97 => Self::AllExcept(one, AckStatus::Retry),
            _ => Self::Nothing,
        }
    }
}

fn acknowledge(
    shared: &Shared,
    client: &mut Client,
    group: Group,
    lease_id: &str,
    batch: &PartitionBatch,
    random: &mut Random,
) {
    let pattern = match batch.first_failing {
        Some(one) => AckPattern::AllExcept(one, AckStatus::Failed),
        None if shared.is_draining.load(Ordering::Relaxed) => AckPattern::All,
        None => match AckPattern::choose(batch.seen.len(), random) {
            // Other failures would use up the retries of the messages that must fail.
            AckPattern::AllExcept(one, _) if shared.config.retry_limit.is_some() => {
                AckPattern::AllExcept(one, AckStatus::Retry)
            }
            any => any,
        },
    };
    if random.chance(20) {
        thread::sleep(Duration::from_millis(random.within(1..=50)));
    }
    let all = 0..batch.seen.len();
    match pattern {
        AckPattern::Nothing => {}
        AckPattern::All => {
            send(shared, client, group, lease_id, batch, all.map(|at| (at, AckStatus::Completed)).collect())
        }
        AckPattern::Prefix(count) => {
            for at in 0..count {
                send(shared, client, group, lease_id, batch, vec![(at, AckStatus::Completed)]);
            }
        }
        AckPattern::AllExcept(one, status) => {
            let status_of = |at| if at == one { status } else { AckStatus::Completed };
            send(shared, client, group, lease_id, batch, all.map(|at| (at, status_of(at))).collect());
        }
    }
}

/// Sends an ack until it is answered or the lease has expired.
fn send(
    shared: &Shared,
    client: &mut Client,
    group: Group,
    lease_id: &str,
    batch: &PartitionBatch,
    statuses: Vec<(usize, AckStatus)>,
) {
    let since = Instant::now();
    // Unknown messages are in the history already and are not acked.
    let statuses: Vec<(usize, MessageNumber, AckStatus)> =
        statuses.into_iter().filter_map(|(at, status)| Some((at, batch.seen[at].message?, status))).collect();
    if statuses.is_empty() {
        return;
    }
    while since.elapsed() < LEASE {
        let items: Vec<_> = statuses
            .iter()
            .map(|&(at, _, status)| AckRequest {
                transaction_id: &batch.transaction_ids[at],
                partition_id: &batch.partition_id,
                status,
            })
            .collect();
        let (sent_ns, broker) = (shared.now_ns(), client.broker());
        let answer = client.ack(&group_name(group), lease_id, &items);
        let outcomes = answer.as_ref().ok();
        let item = |(number, &(_, message, status)): (usize, &(usize, MessageNumber, AckStatus))| AckItem {
            message,
            status,
            outcome: outcomes.map(|outcomes| outcomes[number].clone()),
        };
        let ack = Ack {
            group,
            partition: batch.partition,
            lease_id: lease_id.to_owned(),
            sent_ns,
            answered_ns: outcomes.map(|_| shared.now_ns()),
            broker,
            items: statuses.iter().enumerate().map(item).collect(),
        };
        shared.history().acks.push(ack);
        match answer {
            Ok(_) => return,
            Err(error) => shared.record_error(error),
        }
    }
}

/// The name of a consumer group.
pub fn group_name(group: Group) -> String {
    match group {
        Group::Leased(number) => format!("leased-{number}"),
        Group::AutoAck => "auto".into(),
        Group::Moving => "moving".into(),
    }
}
