//! Checks a history for violations of the broker's guarantees. A pure function of the history and the final log.
//!
//! A client knows when it sent a request and when the response arrived, but not when the broker acted in between. Each
//! check therefore reports only what no order of events within these bounds can explain. A reported violation is
//! certain.
//!
//! | guarantee | check |
//! |---|---|
//! | no confirmed message is lost | each message of an answered push is in the log and was delivered to every group |
//! | a transaction id is one message | it is in the log once, always has the same id, and only a retry is a duplicate |
//! | the log is ordered | messages that a producer pushed to a partition one after the other are in that order |
//! | deliveries are ordered | each is a contiguous part of the log and begins where acks may have moved the cursor |
//! | an ack is final | a pop sent after the response to an ack does not return the messages that it completed |
//! | a lease is valid until it expires | an ack that is answered before that is accepted |
//! | retries are counted | a message that always fails becomes a dead letter after the configured number of retries |
//! | a lease is exclusive | no two leases of a group on a partition were active at the same time |
//! | a transaction is atomic | all of its messages were moved and counted, or none; and a repetition changed nothing |
//! | messages are unchanged | payload, transaction id and partition are those of the push |

mod acks;
mod moves;

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    fmt,
};

use crate::history::{
    Ack, AckItem, AckOutcome, AckStatus, DeliveredMessage, Delivery, Group, History, Log, MessageNumber, PushStatus,
};

/// The broker may consider a lease expired this much earlier than the client, because of clocks and rounding.
pub const LEASE_MARGIN_NS: u64 = 50_000_000;

/// The kind of a violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ViolationKind {
    /// A confirmed message is missing from the log or was never delivered to a group.
    Lost,
    /// A transaction id stands for several messages, or a message has several ids.
    Duplicated,
    /// Messages of a producer or of a delivery are out of order.
    Reordered,
    /// A delivery left out messages that had not been acked.
    Skipped,
    /// A message was delivered again after its ack was confirmed.
    Redelivered,
    /// A partition had two active leases at the same time.
    OverlappingLeases,
    /// A message became a dead letter after the wrong number of retries.
    WrongRetryCount,
    /// A transaction is there in part, more than once, or not as its response said.
    Torn,
    /// A message has another payload, id or partition than when it was pushed.
    Corrupted,
    /// A key had an older value than an acknowledged write gave it.
    Stale,
    /// The brokers took too long to work again after a fault.
    Unavailable,
    /// A valid request was rejected.
    Rejected,
}

/// A violated guarantee.
#[derive(Clone, Debug)]
pub struct Violation {
    /// Its kind.
    pub kind: ViolationKind,
    /// A description for humans.
    pub text: String,
}

/// The result of checking a history.
#[derive(Clone, Debug, Default)]
pub struct Verdict {
    /// All violations.
    pub violations: Vec<Violation>,
    /// Counts that show how much was checked.
    pub figures: Vec<(&'static str, u64)>,
    /// The command line that repeats the run.
    pub run: String,
}

/// How many violations of each kind are printed.
const PRINTED: usize = 8;

impl Verdict {
    /// Whether there were no violations.
    pub fn holds(&self) -> bool {
        self.violations.is_empty()
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let figures: Vec<_> = self.figures.iter().map(|(name, count)| format!("{count} {name}")).collect();
        writeln!(f, "{}: {}", self.run, figures.join(", "))?;
        let mut kinds: BTreeMap<ViolationKind, Vec<&str>> = BTreeMap::new();
        self.violations.iter().for_each(|violation| kinds.entry(violation.kind).or_default().push(&violation.text));
        for (kind, texts) in kinds {
            writeln!(f, "{kind:?}: {}", texts.len())?;
            texts.iter().take(PRINTED).try_for_each(|text| writeln!(f, "  {text}"))?;
        }
        writeln!(f, "{}", if self.holds() { "no violations" } else { "GUARANTEES WERE VIOLATED" })
    }
}

/// Checks a history against the final log.
pub fn judge(history: &History, log: &Log) -> Verdict {
    let mut judge = Judge { history, positions: log.positions(), violations: Vec::new() };
    judge.check_log(log);
    judge.check_pushes();
    judge.check_ids(log);
    for ((group, partition), deliveries) in judge.deliveries_by_reader() {
        judge.check_reader(group, partition, &deliveries);
    }
    judge.check_missing();
    judge.check_leases();
    judge.check_retries();
    judge.check_moves(log);
    for rejection in &history.rejections {
        judge.report(ViolationKind::Rejected, rejection.clone());
    }
    let committed = history.moves.iter().filter(|by| by.is_committed == Some(true));
    let delivered: u64 = history.deliveries.iter().map(|delivery| delivery.messages.len() as u64).sum();
    Verdict {
        violations: judge.violations,
        figures: vec![
            ("messages", history.messages.len() as u64),
            ("deliveries", delivered),
            ("redeliveries", delivered.saturating_sub(first_deliveries(history))),
            ("acks", history.acks.len() as u64),
            ("committed transactions", committed.clone().count() as u64),
            ("of them repeated", committed.filter(|by| by.sent > 1).count() as u64),
            ("push retries", history.pushes.iter().filter(|pushed| pushed.is_retry).count() as u64),
            ("requests without a response", history.unanswered),
        ],
        run: String::new(),
    }
}

fn first_deliveries(history: &History) -> u64 {
    let each = |delivery: &Delivery| {
        let group = delivery.group;
        delivery.messages.iter().map(move |seen| (group, seen.message)).collect::<Vec<_>>()
    };
    history.deliveries.iter().flat_map(each).collect::<HashSet<_>>().len() as u64
}

struct Judge<'a> {
    history: &'a History,
    /// The position of each message in the log of its partition.
    positions: HashMap<MessageNumber, usize>,
    violations: Vec<Violation>,
}

impl<'a> Judge<'a> {
    fn report(&mut self, kind: ViolationKind, text: String) {
        self.violations.push(Violation { kind, text });
    }

    fn name(&self, message: MessageNumber) -> String {
        let of = &self.history.messages[message];
        format!("message {message} ({:?} in p{})", of.transaction_id, of.partition)
    }

    /// Checks that the log contains each message once and the messages of each producer in order.
    fn check_log(&mut self, log: &Log) {
        for (number, partition) in log.partitions.iter().enumerate() {
            let mut seen = HashSet::new();
            // The highest sequence number so far, by producer.
            let mut highest: HashMap<usize, u64> = HashMap::new();
            for (position, entry) in partition.iter().enumerate() {
                let Some(message) = entry.message else {
                    self.report(
                        ViolationKind::Corrupted,
                        format!("position {position} of p{number} is an unknown message"),
                    );
                    continue;
                };
                if !seen.insert(message) {
                    self.report(ViolationKind::Duplicated, format!("{} is in the log twice", self.name(message)));
                    continue;
                }
                let of = &self.history.messages[message];
                let last = highest.entry(of.producer).or_insert(of.sequence);
                if of.sequence < *last {
                    let text = format!("{} comes after number {last} of its producer", self.name(message));
                    self.violations.push(Violation { kind: ViolationKind::Reordered, text });
                }
                let last = highest.entry(of.producer).or_default();
                *last = (*last).max(of.sequence);
            }
            self.check_offsets(number, partition);
        }
    }

    /// Checks that the offsets are consecutive and begin with 0, if the broker returns them.
    fn check_offsets(&mut self, number: usize, partition: &[DeliveredMessage]) {
        for (position, entry) in partition.iter().enumerate() {
            if entry.offset.is_some_and(|offset| offset != position as u64) {
                let text = format!("position {position} of p{number} has the offset {:?}", entry.offset);
                self.report(ViolationKind::Reordered, text);
                return;
            }
        }
    }

    /// Checks that confirmed messages are in the log and that only retries are duplicates.
    fn check_pushes(&mut self) {
        for pushed in &self.history.pushes {
            if !self.positions.contains_key(&pushed.message) {
                self.report(
                    ViolationKind::Lost,
                    format!("{} was {:?} and is not in the log", self.name(pushed.message), pushed.status),
                );
            }
            if pushed.status == PushStatus::Duplicate && !pushed.is_retry {
                let text = format!("{} is a duplicate at its first push", self.name(pushed.message));
                self.report(ViolationKind::Duplicated, text);
            }
            let position = self.positions.get(&pushed.message).map(|&position| position as u64);
            if pushed.offset.is_some() && position.is_some() && pushed.offset != position {
                let text = format!(
                    "{} was confirmed with offset {:?} and is at {position:?}",
                    self.name(pushed.message),
                    pushed.offset
                );
                self.report(ViolationKind::Duplicated, text);
            }
        }
        let mut queued = HashSet::new();
        for pushed in self.history.pushes.iter().filter(|pushed| pushed.status == PushStatus::Queued) {
            if !queued.insert(pushed.message) {
                self.report(ViolationKind::Duplicated, format!("{} was queued twice", self.name(pushed.message)));
            }
        }
    }

    /// Checks that a message has the same id everywhere.
    fn check_ids(&mut self, log: &Log) {
        let history = self.history;
        let mut ids: HashMap<MessageNumber, &'a str> = HashMap::new();
        let confirmed =
            history.pushes.iter().filter_map(|pushed| Some((pushed.message, pushed.message_id.as_deref()?)));
        let delivered = history.deliveries.iter().flat_map(|delivery| &delivery.messages);
        let delivered = delivered.filter_map(|seen| Some((seen.message?, seen.message_id.as_str())));
        let mut differing = HashSet::new();
        for (message, id) in confirmed.chain(delivered) {
            if *ids.entry(message).or_insert(id) != id {
                differing.insert(message);
            }
        }
        for seen in log.partitions.iter().flatten() {
            let Some(message) = seen.message else { continue };
            if ids.get(&message).is_some_and(|id| *id != seen.message_id) {
                differing.insert(message);
            }
        }
        for message in differing {
            self.report(ViolationKind::Duplicated, format!("{} has more than one id", self.name(message)));
        }
        let mut partition_ids: HashMap<usize, &str> = HashMap::new();
        for delivery in &history.deliveries {
            let id = *partition_ids.entry(delivery.partition).or_insert(&delivery.partition_id);
            if id != delivery.partition_id {
                self.report(
                    ViolationKind::Corrupted,
                    format!("p{} has the ids {id} and {}", delivery.partition, delivery.partition_id),
                );
            }
        }
    }

    /// The deliveries by group and partition, in the order of their responses.
    fn deliveries_by_reader(&self) -> BTreeMap<(Group, usize), Vec<&'a Delivery>> {
        let mut readers: BTreeMap<_, Vec<&Delivery>> = BTreeMap::new();
        for delivery in &self.history.deliveries {
            readers.entry((delivery.group, delivery.partition)).or_default().push(delivery);
        }
        readers.values_mut().for_each(|deliveries| deliveries.sort_by_key(|delivery| delivery.answered_ns));
        readers
    }

    /// Checks what one group received from one partition.
    fn check_reader(&mut self, group: Group, partition: usize, deliveries: &[&Delivery]) {
        let acks: Vec<_> =
            self.history.acks.iter().filter(|ack| ack.group == group && ack.partition == partition).collect();
        for delivery in deliveries {
            self.check_contiguous(delivery);
        }
        if group == Group::AutoAck {
            self.check_auto_ack(partition, deliveries);
        } else {
            self.check_cursor(group, partition, deliveries, &acks);
            self.check_lease_overlap(group, partition, deliveries, &acks);
        }
    }

    /// Checks that a delivery is a contiguous part of the log.
    fn check_contiguous(&mut self, delivery: &Delivery) {
        let at = |seen: &DeliveredMessage| seen.message.and_then(|message| self.positions.get(&message).copied());
        let positions: Vec<_> = delivery.messages.iter().map(at).collect();
        for (seen, position) in delivery.messages.iter().zip(&positions) {
            match seen.message {
                None => {
                    let text =
                        format!("{:?} got a message of p{} that was never pushed", delivery.group, delivery.partition);
                    self.report(ViolationKind::Corrupted, text);
                }
                Some(message) if position.is_none() => {
                    let text = format!("{} was delivered and is not in the log", self.name(message));
                    self.report(ViolationKind::Lost, text);
                }
                Some(_) => {}
            }
        }
        for pair in positions.windows(2) {
            let [Some(first), Some(second)] = *pair else { continue };
            let kind = match second {
                _ if second == first + 1 => continue,
                _ if second <= first => ViolationKind::Reordered,
                _ => ViolationKind::Skipped,
            };
            let text =
                format!("{:?} got position {second} of p{} directly after {first}", delivery.group, delivery.partition);
            self.report(kind, text);
        }
    }

    /// The positions of the messages of a delivery, without unknown messages.
    fn known(&self, delivery: &Delivery) -> Vec<usize> {
        let at = |seen: &DeliveredMessage| seen.message.and_then(|message| self.positions.get(&message).copied());
        delivery.messages.iter().filter_map(at).collect()
    }

    /// The position to which an ack moves the cursor if it is applied: after the highest completed message before the
    /// first one that is to be redelivered. If that one became a dead letter, the cursor moves past it. `None` if the
    /// cursor does not move.
    fn completes_below(&self, ack: &Ack) -> Option<usize> {
        let at = |message: MessageNumber| self.positions.get(&message).copied();
        let stops = ack.items.iter().filter(|item| item.status != AckStatus::Completed);
        let stop = stops.filter_map(|item| Some((at(item.message)?, item))).min_by_key(|&(position, _)| position);
        // Without a response it is unknown.
        let may_be_dead = |item: &AckItem| match &item.outcome {
            Some(outcome) => *outcome == AckOutcome::DeadLetter,
            None => item.status == AckStatus::Failed && self.history.always_fails(item.message),
        };
        let stop = match stop {
            Some((position, item)) if may_be_dead(item) => return Some(position + 1),
            Some((position, _)) => position,
            None => usize::MAX,
        };
        let completed = ack.items.iter().filter(|item| item.status == AckStatus::Completed);
        completed.filter_map(|item| at(item.message)).filter(|&position| position < stop).max().map(|last| last + 1)
    }

    /// Checks that deliveries begin where acks have moved the cursor, as far as that is known.
    fn check_cursor(&mut self, group: Group, partition: usize, deliveries: &[&Delivery], acks: &[&Ack]) {
        let moves = |ack: &&Ack| self.completes_below(ack);
        // Acks that were accepted. From their response on, the cursor is at least there.
        let is_accepted = |item: &AckItem| item.outcome.as_ref().is_some_and(|outcome| !outcome.is_rejected());
        let accepted = |ack: &&&Ack| ack.items.iter().all(is_accepted);
        let mut certain: Vec<(u64, usize)> =
            acks.iter().filter(accepted).filter_map(|ack| Some((ack.answered_ns?, moves(ack)?))).collect();
        // Acks that were sent and not rejected. From then on, the cursor may be there.
        let rejected =
            |ack: &Ack| ack.items.iter().all(|item| item.outcome.as_ref().is_some_and(AckOutcome::is_rejected));
        let mut possible: Vec<(u64, usize)> =
            acks.iter().filter(|ack| !rejected(ack)).filter_map(|ack| Some((ack.sent_ns, moves(ack)?))).collect();
        let certain = Highest::new(&mut certain);
        let possible = Highest::new(&mut possible);
        for delivery in deliveries {
            let Some(&first) = self.known(delivery).first() else { continue };
            let least = certain.before(delivery.sent_ns);
            if first < least {
                let text =
                    format!("{group:?} got position {first} of p{partition} after completing everything below {least}");
                self.report(ViolationKind::Redelivered, text);
            }
            let most = possible.before(delivery.answered_ns);
            if first > most {
                let text = format!(
                    "{group:?} got position {first} of p{partition}, but at most everything below {most} was completed"
                );
                self.report(ViolationKind::Skipped, text);
            }
        }
    }

    /// Checks that no two leases of a group on a partition were active at the same time.
    fn check_lease_overlap(&mut self, group: Group, partition: usize, deliveries: &[&Delivery], acks: &[&Ack]) {
        let mut acks_of: HashMap<&str, Vec<&Ack>> = HashMap::new();
        acks.iter().for_each(|ack| acks_of.entry(&ack.lease_id).or_default().push(ack));
        // The earliest time at which an ack may have released the lease: it returned a message or acked the last one.
        let released_ns = |delivery: &Delivery| {
            let lease = delivery.lease.as_ref()?;
            let end = delivery.messages.last()?.message;
            let releases = |ack: &&&Ack| {
                ack.items.iter().any(|item| item.status != AckStatus::Completed || Some(item.message) == end)
            };
            acks_of.get(lease.id.as_str())?.iter().filter(releases).map(|ack| ack.sent_ns).min()
        };
        // Whether the lease of `first` was still active when that of `second` was granted, if `first` came first.
        let overlaps = |first: &Delivery, second: &Delivery| {
            let Some(lease) = &first.lease else { return false };
            let is_active = second.answered_ns + LEASE_MARGIN_NS < first.sent_ns + lease.lasts_ns;
            is_active && released_ns(first).is_none_or(|at_ns| at_ns > second.answered_ns)
        };
        let mut found = Vec::new();
        for (at, second) in deliveries.iter().enumerate() {
            let longest_ns = second.lease.as_ref().map_or(0, |lease| lease.lasts_ns);
            let candidates =
                deliveries[..at].iter().rev().take_while(|first| first.answered_ns + longest_ns >= second.sent_ns);
            for first in candidates {
                // The order in which the two were leased is unknown.
                if overlaps(first, second) && overlaps(second, first) {
                    let begins = self.known(second).first().copied();
                    found.push(format!(
                        "{group:?} got p{partition} from position {begins:?} while another lease was active"
                    ));
                }
            }
        }
        found.into_iter().for_each(|text| self.report(ViolationKind::OverlappingLeases, text));
    }

    /// Checks the group with auto-ack, which has a single consumer: its positions only increase.
    fn check_auto_ack(&mut self, partition: usize, deliveries: &[&Delivery]) {
        let mut end = 0;
        for delivery in deliveries {
            let positions = self.known(delivery);
            if let Some(&first) = positions.first().filter(|&&first| first < end) {
                self.report(
                    ViolationKind::Redelivered,
                    format!("the auto-ack group got position {first} of p{partition} after {end}"),
                );
            }
            end = positions.last().map_or(end, |&last| end.max(last + 1));
        }
    }

    /// Checks that every group received every message of the log. The auto-ack group may lack as many as pops without a
    /// response may have taken.
    fn check_missing(&mut self) {
        let groups = self.history.groups.iter().map(|&group| (group, HashSet::new()));
        let mut received: HashMap<Group, HashSet<MessageNumber>> = groups.collect();
        for delivery in &self.history.deliveries {
            received
                .entry(delivery.group)
                .or_default()
                .extend(delivery.messages.iter().filter_map(|seen| seen.message));
        }
        let mut missing = Vec::new();
        for (group, received) in &received {
            let missed: Vec<_> = self.positions.keys().filter(|message| !received.contains(message)).copied().collect();
            let excused = match group {
                Group::AutoAck => self.history.lost_pops.iter().sum(),
                Group::Leased(_) | Group::Moving => 0,
            };
            if missed.len() > excused {
                missing.extend(missed.into_iter().map(|message| (*group, message)));
            }
        }
        for (group, message) in missing {
            self.report(ViolationKind::Lost, format!("{} was never delivered to {group:?}", self.name(message)));
        }
    }
}

/// The highest value up to a point in time.
struct Highest(Vec<(u64, usize)>);

impl Highest {
    fn new(events: &mut [(u64, usize)]) -> Self {
        events.sort_unstable();
        let mut highest = 0;
        let running = events.iter().map(|&(at_ns, value)| {
            highest = highest.max(value);
            (at_ns, highest)
        });
        Self(running.collect())
    }

    /// The highest value before `at_ns`, or 0 if there is none.
    fn before(&self, at_ns: u64) -> usize {
        let count = self.0.partition_point(|&(event_ns, _)| event_ns < at_ns);
        count.checked_sub(1).map_or(0, |last| self.0[last].1)
    }
}

#[cfg(test)]
mod tests;
