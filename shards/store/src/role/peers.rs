//! The store role's connection to other brokers: the lane to the mesh role, and the news that waits to be sent there.
//!
//! Only one message to the mesh is in flight at a time. News that arrives meanwhile is gathered, each partition once,
//! and sent together. So if pushes commit faster than the mesh sends, frames get longer, but there are not more of
//! them.

use std::{
    collections::{HashMap, VecDeque},
    mem,
    pin::Pin,
    task::{Context, Poll},
    time::{Duration, Instant},
};

use queen_contracts::mesh::{MeshAnswer, MeshAsk, MeshProtocol, mesh_role_id};
use queen_fabric::port::{Asked, Incoming, Port};
use queen_log::{News, PartitionName};
use queen_wire::mesh::{Candidate, Message, PLACES_PER_FRAME, PartitionHint, QueueName, SharedQueue};

/// The maximum number of partitions in the gathered news. Any beyond that are dropped and counted, and other brokers
/// find them at their next check.
const PARTITIONS_MAX: usize = 10 * PLACES_PER_FRAME;

/// The maximum number of queue changes that wait to be sent.
const CHANGES_MAX: usize = 1_000;

/// How long to gather partitions before other brokers get the hint that later pops may find messages there.
const HINT_WINDOW: Duration = Duration::from_millis(100);

/// Partitions, each with the offset after its last message.
type Ends = HashMap<PartitionName, u64>;

/// The lane to the mesh, with the news to send.
pub(super) struct Peers {
    port: Port<MeshProtocol>,
    /// The message that the mesh has not accepted yet.
    in_flight: Option<Asked<MeshProtocol>>,
    /// The maintenance switches, if the mesh does not have them yet.
    switches: Option<MeshAsk>,
    changes: VecDeque<Message>,
    /// Partitions with new messages, for pops that wait at other brokers.
    available: Ends,
    /// Partitions with new messages, for later pops at other brokers.
    hints: Ends,
    hints_due: Option<Instant>,
    /// How much news was dropped since the last message to the mesh.
    dropped: u64,
}

impl Peers {
    pub(super) fn new(port: Port<MeshProtocol>) -> Self {
        Self {
            port,
            in_flight: None,
            switches: None,
            changes: VecDeque::new(),
            available: Ends::new(),
            hints: Ends::new(),
            hints_due: None,
            dropped: 0,
        }
    }

    /// Queues news for other brokers.
    pub(super) fn tell(&mut self, news: News) {
        match news {
            News::Available { partition, end } => {
                self.dropped += u64::from(!insert(&mut self.available, partition.clone(), end));
                if insert(&mut self.hints, partition, end) {
                    self.hints_due.get_or_insert_with(|| Instant::now() + HINT_WINDOW);
                }
            }
            _ if self.changes.len() >= CHANGES_MAX => self.dropped += 1,
            // It would come too late, and must not crowd out the changes.
            News::TurnWanted { .. } if self.changes.len() >= CHANGES_MAX / 10 => self.dropped += 1,
            News::TurnWanted { partition, group } => {
                let place = PartitionHint { wants_turn: true, ..place_of(&partition) };
                self.changes
                    .push_back(Message::Dirty(vec![Candidate { place, group: group.as_deref().map(String::from) }]));
            }
            News::Configured { tenant, queue } => {
                self.changes.push_back(Message::ConfigSet(QueueName::of(tenant, &queue)));
            }
            News::Deleted { tenant, queue } => {
                self.changes.push_back(Message::ConfigDelete(QueueName::of(tenant, &queue)));
            }
        }
    }

    /// Queues a notice of a queue's home.
    pub(super) fn announce(&mut self, notice: SharedQueue) {
        if self.changes.len() < CHANGES_MAX / 2 {
            self.changes.push_back(Message::Shared(notice));
        } else {
            self.dropped += 1;
        }
    }

    /// Queues the maintenance switches. A change that was not sent yet remains marked as one.
    pub(super) fn set_switches(&mut self, mut switches: MeshAsk) {
        if let (
            MeshAsk::Switches { tell_push, tell_pop, .. },
            Some(MeshAsk::Switches { tell_push: push_pending, tell_pop: pop_pending, .. }),
        ) = (&mut switches, &self.switches)
        {
            *tell_push |= push_pending;
            *tell_pop |= pop_pending;
        }
        self.switches = Some(switches);
    }

    /// When to send the hints.
    pub(super) fn due(&self) -> Option<Instant> {
        self.hints_due.filter(|_| self.in_flight.is_none())
    }

    /// Sends queued news, and returns the next message from a peer.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Message> {
        loop {
            if let Some(asked) = &mut self.in_flight {
                if Pin::new(asked).poll(cx).is_pending() {
                    break;
                }
                self.in_flight = None;
            }
            let Some(ask) = self.next_ask() else { break };
            match self.port.ask(mesh_role_id(self.port.shards()), ask) {
                Ok(asked) => self.in_flight = Some(asked),
                Err(_) => unreachable!("there is a credit for one request at a time"),
            }
        }
        while let Poll::Ready(incoming) = self.port.poll_incoming(cx) {
            if let Incoming::Ask { ticket, ask } = incoming {
                self.port.answer(ticket, MeshAnswer::Done);
                if let MeshAsk::Received(message) = ask {
                    return Poll::Ready(*message);
                }
            }
        }
        Poll::Pending
    }

    fn next_ask(&mut self) -> Option<MeshAsk> {
        if let Some(switches) = self.switches.take() {
            return Some(switches);
        }
        let message = self.next_message()?;
        Some(MeshAsk::Say { message: Box::new(message), dropped_locally: mem::take(&mut self.dropped) })
    }

    fn next_message(&mut self) -> Option<Message> {
        if let Some(change) = self.changes.pop_front() {
            return Some(change);
        }
        if !self.available.is_empty() {
            return Some(Message::Available(take(&mut self.available)));
        }
        if self.hints_due.is_some_and(|due| due <= Instant::now()) {
            let places = take(&mut self.hints).into_iter().map(|place| PartitionHint { end: None, ..place });
            if self.hints.is_empty() {
                self.hints_due = None;
            }
            return Some(Message::Dirty(places.map(|place| Candidate { place, group: None }).collect()));
        }
        None
    }
}

/// Notes the end of a partition. False if there are too many.
fn insert(ends: &mut Ends, partition: PartitionName, end: u64) -> bool {
    if ends.len() >= PARTITIONS_MAX && !ends.contains_key(&partition) {
        return false;
    }
    ends.insert(partition, end);
    true
}

/// Takes as many partitions as fit in one frame.
fn take(ends: &mut Ends) -> Vec<PartitionHint> {
    let taken = ends.extract_if(|_, _| true).take(PLACES_PER_FRAME);
    taken.map(|(partition, end)| PartitionHint { end: Some(end), ..place_of(&partition) }).collect()
}

fn place_of(PartitionName { tenant, queue, name }: &PartitionName) -> PartitionHint {
    PartitionHint {
        queue: queue.to_string(),
        partition: Some(name.to_string()),
        tenant: Some(*tenant),
        ..PartitionHint::default()
    }
}

/// The partition of a place, unless that stands for several.
pub(super) fn partition_of(place: &PartitionHint) -> Option<PartitionName> {
    Some(PartitionName {
        tenant: place.tenant?,
        name: place.partition.as_deref()?.into(),
        queue: place.queue.as_str().into(),
    })
}

#[cfg(test)]
mod tests {
    use queen_fabric::port::{MeshOptions, mesh};
    use queen_ids::TenantId;
    use queen_testing::short_or_long;

    use super::*;

    fn name(partition: usize) -> PartitionName {
        PartitionName { tenant: TenantId::DEFAULT, queue: "q".into(), name: partition.to_string().into() }
    }

    fn available(partition: usize) -> News {
        News::Available { partition: name(partition), end: 1 }
    }

    #[test]
    fn a_frame_of_the_longest_names_is_not_too_long_for_peers() {
        // Escaping makes a string at most twice as long.
        let place = PartitionHint {
            queue: "\u{1d11e}".repeat(255),
            partition: Some("\"".repeat(2_048)),
            tenant: Some(TenantId([0xff; 16])),
            end: Some(u64::MAX),
            wants_turn: true,
        };
        let candidate = Candidate { place: place.clone(), group: None };
        // The short form has a part of the places, and the same part of the limit.
        let parts = short_or_long(20, 1);
        let places = PLACES_PER_FRAME.div_ceil(parts);
        for message in [Message::Available(vec![place; places]), Message::Dirty(vec![candidate; places])] {
            let (_, payload) = message.render();
            assert!(payload.len() * parts < queen_wire::mesh::FRAME_BYTES_MAX * 9 / 10, "{}", payload.len());
        }
    }

    #[test]
    fn take_returns_one_frame_and_keeps_the_rest() {
        let mut set = (0..PLACES_PER_FRAME + 5).map(|partition| (name(partition), 1)).collect::<Ends>();
        assert_eq!(take(&mut set).len(), PLACES_PER_FRAME);
        assert_eq!(take(&mut set).len(), 5);
        assert!(set.is_empty());
    }

    #[test]
    fn repeated_news_is_sent_once_and_excess_news_is_dropped_and_counted() {
        let executor = queen_runtime::Executor::spawn("peers", Default::default(), || async {
            let port = mesh::<MeshProtocol>(3, MeshOptions::default()).remove(1).open();
            let mut peers = Peers::new(port);
            (0..1_000).for_each(|_| peers.tell(available(7)));
            assert_eq!((peers.available.len(), peers.hints.len(), peers.dropped), (1, 1, 0));
            (0..PARTITIONS_MAX + 10).for_each(|partition| peers.tell(available(partition)));
            assert_eq!((peers.available.len(), peers.hints.len(), peers.dropped), (PARTITIONS_MAX, PARTITIONS_MAX, 10));
            (0..CHANGES_MAX + 1).for_each(|_| {
                peers.tell(News::Configured { tenant: TenantId::DEFAULT, queue: "q".into() });
            });
            assert_eq!((peers.changes.len(), peers.dropped), (CHANGES_MAX, 11));
        });
        executor.expect("an executor").join().expect("the test passes");
    }
}
