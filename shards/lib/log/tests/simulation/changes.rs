//! Operators who move and delete a consumer group while it is in use. In the simulated world that happens at random
//! moments. At the end the group starts again at the beginning, and gets every message through whatever broker it asks.

use std::sync::Arc;

use queen_log::{News, PeerHint};
use queen_model::{
    groups::{GroupAction, GroupChange, GroupChanged, SeekTarget},
    request::{AckRefusal, Answer, PopRequest, Request, Scope},
    row::QUEUE_MODE,
};

use crate::{
    clients::{GROUPS, MOVED, PARTITIONS, PendingRequest, QUEUES, TENANT, World},
    directed::{Node, is_commit, payload, pop},
};

fn change(group: &str, queue: Option<&str>, action: GroupAction) -> Request {
    let queue = queue.map(Arc::from);
    Request::ChangeGroup(GroupChange { tenant: TENANT, group: group.into(), queue, action })
}

fn seek(partition: Option<&str>, to: SeekTarget) -> GroupAction {
    GroupAction::Seek { partition: partition.map(Arc::from), to }
}

impl World {
    pub fn change_group(&mut self) -> (Request, PendingRequest) {
        let queue = self.name(QUEUES);
        let partition = if self.chance(50) { Some(self.name(PARTITIONS)) } else { None };
        let time_us = if self.chance(50) { 0 } else { self.now_us as i64 - self.below(20_000_000) as i64 };
        let to = match self.below(4) {
            0 => SeekTarget::End,
            1 => SeekTarget::Offset(self.below(30)),
            _ => SeekTarget::Time(time_us),
        };
        let (queue, action) = match self.below(10) {
            0..6 => (Some(&*queue), seek(partition.as_deref(), to)),
            6..8 => (Some(&*queue), GroupAction::Delete { registration: self.chance(50) }),
            8 => (None, GroupAction::Delete { registration: self.chance(50) }),
            _ => (None, GroupAction::StartFrom(time_us, Default::default())),
        };
        (change(GROUPS[MOVED].0, queue, action), PendingRequest::Other)
    }

    /// Moves the group to the beginning of all queues, each through any broker.
    pub fn move_to_the_beginning(&mut self) {
        for queue in QUEUES {
            let broker = self.any_broker();
            let request = change(GROUPS[MOVED].0, Some(queue), seek(None, SeekTarget::Offset(0)));
            self.submit(broker, request, PendingRequest::Other);
            self.run_until_idle();
        }
        self.done.retain(|(_, group), _| *group != MOVED);
    }

    /// Checks that the group has consumed everything again since.
    pub fn check_replay(&self) {
        let queues = QUEUES.iter().filter_map(|queue| self.store.queue(TENANT, queue)).map(|row| row.id);
        let queues: Vec<_> = queues.collect();
        for row in self.store.partitions.values().filter(|row| queues.contains(&row.queue) && row.log_start < row.next)
        {
            let done = self.done.get(&(row.id, MOVED));
            assert_eq!(done, Some(&row.next), "the group that was moved has read all of {}", row.name);
        }
    }
}

fn changed(answer: Answer) -> GroupChanged {
    match answer {
        Answer::GroupChanged(changed) => changed,
        other => panic!("{other:?}"),
    }
}

/// Moves queue mode to the beginning of the queue `q`.
fn move_back(node: &mut Node, broker: usize) {
    let request = change(QUEUE_MODE, Some("q"), seek(None, SeekTarget::Time(0)));
    assert_eq!(changed(node.ask(broker, request)).cursors, 1);
}

#[test]
fn a_group_that_was_moved_back_gets_its_messages_again_from_every_broker() {
    let mut node = Node::new(2);
    node.push(0, &["a", "b", "c"]);
    for broker in [0, 1, 0] {
        assert_eq!(node.take(broker).runs.len(), 1);
    }
    assert_eq!((node.take(0).runs.len(), node.take(1).runs.len()), (0, 0));
    move_back(&mut node, 0);
    assert_eq!([1, 0, 1].map(|broker| payload(&node.take(broker))), ["a", "b", "c"]);
}

#[test]
fn a_waiting_pop_gets_what_a_seek_makes_available() {
    for waits_at in [0, 1] {
        let mut node = Node::new(2);
        node.push(0, &["a"]);
        node.take(waits_at);
        let waiting = node.start(waits_at, pop(60_000, true));
        assert!(node.answer(waiting).is_none());
        node.brokers[0].reports_mut().take_news();
        move_back(&mut node, 0);
        let news = node.brokers[0].reports_mut().take_news();
        assert!(news.contains(&News::Configured { tenant: TENANT, queue: "q".into() }), "{news:?}");
        node.brokers[1].on_peer_hint(PeerHint::Changed, [(Some(TENANT), "q".into())], node.now_us);
        node.run_until_idle();
        let Some(Answer::Popped(popped)) = node.answer(waiting) else { panic!("no answer at broker {waits_at}") };
        assert_eq!(payload(&popped), "a");
    }
}

#[test]
fn a_seek_ends_the_lease() {
    for acks_at in [0, 1] {
        let mut node = Node::new(2);
        node.push(0, &["a"]);
        let popped = node.pop(acks_at);
        move_back(&mut node, 0);
        let acked = node.ack(acks_at, QUEUE_MODE, popped.runs[0].partition_id, "a", popped.lease);
        assert_eq!(acked.result, Err(AckRefusal::Lease));
        assert_eq!(payload(&node.pop(acks_at)), "a");
    }
}

#[test]
fn a_claim_that_commits_after_a_seek_is_made_again() {
    let mut node = Node::new(1);
    node.push(0, &["a", "b"]);
    node.take(0);
    node.holds = Some((0, is_commit));
    let popping = node.start(0, pop(0, true));
    move_back(&mut node, 0);
    node.release();
    let Some(Answer::Popped(popped)) = node.answer(popping) else { panic!("no answer") };
    assert_eq!(payload(&popped), "a");
}

#[test]
fn a_partition_is_moved_to_an_offset_or_the_nearest_one() {
    let mut node = Node::new(1);
    node.push(0, &["a", "b", "c"]);
    for (offset, expected) in [(1, Some("b")), (0, Some("a")), (2, Some("c")), (9, None)] {
        let request = change(QUEUE_MODE, Some("q"), seek(Some("p"), SeekTarget::Offset(offset)));
        assert_eq!(changed(node.ask(0, request)).cursors, 1);
        let popped = node.take(0);
        assert_eq!((!popped.runs.is_empty()).then(|| payload(&popped)).as_deref(), expected);
    }
    let missing = change(QUEUE_MODE, Some("q"), seek(Some("none"), SeekTarget::End));
    assert_eq!(changed(node.ask(0, missing)).cursors, 0);
}

/// A group that does not say where it starts begins with new messages, each time that it is new.
#[test]
fn the_pop_after_a_deletion_is_the_first_one_if_the_registration_is_deleted_too() {
    for registration in [true, false] {
        let mut node = Node::new(2);
        let as_new = |node: &mut Node, broker| {
            node.now_us += 1000;
            let Request::Pop(request) = pop(0, true) else { unreachable!("a pop") };
            let scope = Scope::Queue("q".into());
            let request = PopRequest { group: "new".into(), scope, start: None, ..request };
            match node.ask(broker, Request::Pop(request)) {
                Answer::Popped(popped) => (!popped.runs.is_empty()).then(|| payload(&popped)),
                other => panic!("{other:?}"),
            }
        };
        node.push(0, &["a"]);
        assert_eq!(as_new(&mut node, 1), None);
        node.now_us += 1000;
        node.push(0, &["b"]);
        assert_eq!(as_new(&mut node, 1).as_deref(), Some("b"));
        let deleted = changed(node.ask(0, change("new", None, GroupAction::Delete { registration })));
        assert_eq!((deleted.cursors, deleted.registrations), (1, u64::from(registration)));
        assert_eq!(as_new(&mut node, 1).as_deref(), if registration { None } else { Some("b") });
    }
}
