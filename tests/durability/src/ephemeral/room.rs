//! A partition with one producer and one consumer: what was sent, what was delivered, and which guarantees were
//! violated.

use std::{
    collections::HashSet,
    sync::atomic::Ordering,
    thread,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use serde_json::{Value, json};

use super::{GROUP, LEASE, Outcome, QUEUE, QUIET, ROOMS, Shared, WAIT_MS, random};
use crate::judge::ViolationKind;

/// The messages of a room. Their payloads are consecutive numbers from 0, each sent once.
#[derive(Default)]
pub struct SentMessages {
    next: u64,
    /// Messages whose push may or may not have succeeded.
    uncertain: HashSet<u64>,
}

/// What the consumer observed.
#[derive(Clone, Copy, Debug)]
pub enum Event {
    /// A message was delivered.
    Delivered { number: u64, at: SystemTime },
    /// An ack succeeded.
    Acked { number: u64 },
    /// A pop got no response, or an empty one from a broker that was stopping. Up to `batch` messages may have been on
    /// their way to it and are requeued.
    PopLost { batch: u64 },
}

impl SentMessages {
    /// How many were sent.
    pub fn count(&self) -> u64 {
        self.next
    }
}

/// Pushes until the load ends.
pub fn produce(shared: &Shared, room: usize) -> SentMessages {
    let (mut connection, mut random) = (shared.connection(room), random(shared, room));
    let mut sent = SentMessages::default();
    while !shared.is_draining.load(Ordering::Relaxed) {
        let numbers = sent.next..sent.next + random.within(1..=5);
        let messages: Vec<_> = numbers.clone().map(|number| json!({"payload": number})).collect();
        let push = json!({"queue": QUEUE, "partition": room.to_string(), "messages": messages});
        match shared.post(&mut connection, "push", &push) {
            Outcome::Done(_) => sent.next = numbers.end,
            Outcome::NotDone => {}
            Outcome::Unknown => {
                sent.next = numbers.end;
                sent.uncertain.extend(numbers);
            }
        }
        thread::sleep(Duration::from_millis(random.within(1..=40)));
    }
    sent
}

/// Pops and acks until the load ends and the room is empty.
pub fn consume(shared: &Shared, room: usize) -> Vec<Event> {
    let (mut connection, mut random) = (shared.connection(room + 1), random(shared, ROOMS + room));
    let mut events = Vec::new();
    let mut last_delivery = Instant::now();
    while !shared.is_draining.load(Ordering::Relaxed) || last_delivery.elapsed() < QUIET {
        let batch = random.within(1..=20);
        let path = format!(
            "/api/v1/ephemeral/pop?queue={QUEUE}&partition={room}&group={GROUP}&batch={batch}&wait=true&timeout={WAIT_MS}"
        );
        let (messages, is_answered) = match shared.ask(&mut connection, "GET", &path, None) {
            Outcome::Done(mut answer) => (answer["messages"].take(), true),
            Outcome::NotDone => continue,
            Outcome::Unknown => (Value::Null, false),
        };
        let messages = messages.as_array().map_or(&[][..], Vec::as_slice);
        if messages.is_empty() {
            if !is_answered || connection.was_closed() {
                events.push(Event::PopLost { batch });
            }
            continue;
        }
        last_delivery = Instant::now();
        let number = |message: &Value| message["payload"].as_u64().unwrap_or(u64::MAX);
        events
            .extend(messages.iter().map(|message| Event::Delivered { number: number(message), at: SystemTime::now() }));
        // Sometimes the consumer lets the lease expire, and sometimes it returns the first message for a retry.
        let choice = random.within(1..=100);
        if choice > 2 {
            let status = |at| if at == 0 && choice < 8 { "retry" } else { "completed" };
            let ack = |(at, message): (usize, &Value)| json!({"id": message["id"], "status": status(at)});
            let acks: Vec<_> = messages.iter().enumerate().map(ack).collect();
            let outcomes = acknowledge(shared, &mut connection, &json!({"queue": QUEUE, "group": GROUP, "acks": acks}));
            let acked = messages.iter().zip(&outcomes).filter(|(_, outcome)| *outcome == "acked");
            events.extend(acked.map(|(message, _)| Event::Acked { number: number(message) }));
        }
    }
    events
}

/// Sends an ack until the owner of the messages has answered or the lease has expired.
fn acknowledge(shared: &Shared, connection: &mut crate::http::Connection, ack: &Value) -> Vec<String> {
    let since = Instant::now();
    while since.elapsed() < LEASE {
        if let Outcome::Done(answer) = shared.post(connection, "ack", ack) {
            let results = answer["results"].as_array().into_iter().flatten();
            let outcomes: Vec<_> =
                results.map(|result| result["outcome"].as_str().unwrap_or_default().to_owned()).collect();
            if !outcomes.iter().any(|outcome| outcome == "unavailable") {
                return outcomes;
            }
        }
    }
    Vec::new()
}

/// Reports all violations in a room.
pub fn judge(sent: &SentMessages, events: &[Event], mut report: impl FnMut(ViolationKind, String)) {
    let (mut seen, mut acked) = (HashSet::new(), HashSet::new());
    let (mut highest, mut late_max) = (0, 0);
    for &event in events {
        match event {
            Event::PopLost { batch } => late_max += batch,
            Event::Acked { number } => drop(acked.insert(number)),
            Event::Delivered { number, .. } if number >= sent.next => {
                report(ViolationKind::Corrupted, format!("message {number} was delivered but never sent"));
            }
            Event::Delivered { number, at } => {
                if acked.contains(&number) {
                    report(ViolationKind::Redelivered, format!("message {number} was redelivered after its ack"));
                }
                if seen.insert(number) && number < highest {
                    if late_max == 0 {
                        report(
                            ViolationKind::Reordered,
                            format!("message {number} was first delivered after {highest}, at {}", time_of_day(at)),
                        );
                    }
                    late_max = late_max.saturating_sub(1);
                }
                highest = highest.max(number);
            }
        }
    }
    for number in (0..sent.next).filter(|number| !seen.contains(number) && !sent.uncertain.contains(number)) {
        report(ViolationKind::Lost, format!("message {number} was never delivered"));
    }
}

/// As in the brokers' logs, in UTC.
fn time_of_day(at: SystemTime) -> String {
    let since = at.duration_since(UNIX_EPOCH).unwrap_or_default();
    let seconds = since.as_secs();
    format!("{:02}:{:02}:{:02}.{:03}Z", seconds / 3600 % 24, seconds / 60 % 60, seconds % 60, since.subsec_millis())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn delivered(number: u64) -> Event {
        Event::Delivered { number, at: UNIX_EPOCH }
    }

    /// The violations in a room to which three messages were sent, the last one without a confirmation.
    fn violations(events: &[Event]) -> Vec<ViolationKind> {
        let mut kinds = Vec::new();
        judge(&SentMessages { next: 3, uncertain: [2].into() }, events, |kind, _| kinds.push(kind));
        kinds
    }

    #[test]
    fn ordered_messages_and_redeliveries_without_an_ack_are_valid() {
        assert_eq!(
            violations(&[delivered(0), delivered(1), delivered(0), Event::Acked { number: 0 }, delivered(1)]),
            []
        );
        assert_eq!(violations(&[delivered(0), delivered(1), delivered(2)]), []);
    }

    #[test]
    fn an_undelivered_message_is_lost_unless_its_push_was_unconfirmed() {
        assert_eq!(violations(&[delivered(0)]), [ViolationKind::Lost]);
    }

    #[test]
    fn a_message_delivered_after_its_ack_is_redelivered() {
        assert_eq!(
            violations(&[delivered(0), Event::Acked { number: 0 }, delivered(0), delivered(1)]),
            [ViolationKind::Redelivered]
        );
    }

    #[test]
    fn a_late_message_is_reordered_unless_it_was_on_its_way_to_a_lost_pop() {
        assert_eq!(violations(&[delivered(1), delivered(0)]), [ViolationKind::Reordered]);
        assert_eq!(violations(&[Event::PopLost { batch: 1 }, delivered(1), delivered(0)]), []);
        assert_eq!(
            violations(&[Event::PopLost { batch: 1 }, delivered(2), delivered(0), delivered(1)]),
            [ViolationKind::Reordered]
        );
    }

    #[test]
    fn an_unknown_message_is_corrupted() {
        assert_eq!(violations(&[delivered(0), delivered(1), delivered(3)]), [ViolationKind::Corrupted]);
    }
}
