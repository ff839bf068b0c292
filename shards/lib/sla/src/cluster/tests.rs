use super::{replicas::REPLICAS_MAX, *};
use crate::{Compliance, Meter, State, Target, budget::MINUTE_US};

const TARGET: &str = "99% within 1s";

/// A broker with one durable queue.
#[derive(Default)]
struct Broker {
    process: Process,
    now_us: u64,
    meter: Meter,
    overdue: Option<u64>,
    lacks_groups: bool,
    has_own_store: bool,
    replicas: Replicas,
}

/// Their clocks are far apart.
fn brokers() -> [Broker; 3] {
    [1, 2, 3].map(|process| {
        let mut broker = Broker { process, now_us: process * 1000 * MINUTE_US, overdue: Some(0), ..Broker::default() };
        broker.set_target(TARGET);
        broker
    })
}

impl Broker {
    fn set_target(&mut self, target: &str) {
        self.now_us += 1;
        self.meter.set_target(Target::parse(target), self.now_us);
    }

    fn deliver(&mut self, messages: u64) {
        self.meter.delivered(messages, 0, self.now_us);
    }

    fn read(&self) -> Reading {
        let reading = self.meter.read(TenantId::DEFAULT, "q".into(), self.overdue, self.now_us);
        Reading { lacks_groups: self.lacks_groups, ..reading }
    }

    fn replica(&self, span_us: u64) -> Replica {
        let (queue, hour) = (QueueKey::of(&self.read(), true), self.read().hour.expect("a target"));
        Replica { queue, process: self.process, hour: hour.last(span_us) }
    }

    fn receive(&mut self, replica: Replica) -> bool {
        self.replicas.insert(replica, self.now_us)
    }

    fn share(&mut self) -> Share {
        let Replica { queue, hour, .. } = self.replica(0);
        self.replicas.expire([(queue.clone(), &hour)].into_iter(), self.now_us);
        let mut share = Share::new(self.process, !self.has_own_store);
        share.add(queue, &self.read(), &self.replicas, &[]);
        share
    }
}

fn verdict<const N: usize>(brokers: [&mut Broker; N]) -> Compliance {
    let shares = brokers.map(Broker::share);
    let verdicts: Vec<_> = merge(&shares.each_ref()).filter_map(|(_, reading)| reading.sla).collect();
    assert_eq!(verdicts.len(), 1);
    verdicts[0]
}

#[test]
fn overdue_messages_count_once_in_a_shared_store_and_add_up_in_separate_ones() {
    for (has_own_store, counts, expected) in [
        (false, [Some(2), Some(2), None], (Some(2), State::Kept)),
        (false, [Some(9), Some(0), Some(9)], (Some(0), State::Kept)),
        (false, [None; 3], (None, State::Unknown)),
        (true, [Some(3), Some(3), None], (Some(6), State::Missed)),
        (true, [Some(0), Some(0), None], (None, State::Unknown)),
    ] {
        let mut all = brokers();
        all[0].deliver(400);
        for (broker, overdue) in all.iter_mut().zip(counts) {
            (broker.has_own_store, broker.overdue) = (has_own_store, overdue);
        }
        let sla = verdict(all.each_mut());
        assert_eq!((sla.overdue, sla.state()), expected, "{counts:?}");
    }
}

#[test]
fn a_queue_without_groups_is_judged_where_it_has_readers() {
    let mut all = brokers().map(|broker| Broker { lacks_groups: true, overdue: Some(broker.process - 1), ..broker });
    assert_eq!(verdict(all.each_mut()).overdue, Some(3));
    all[0].deliver(3);
    assert_eq!(verdict(all.each_mut()).overdue, Some(0));
}

#[test]
fn a_process_counts_once_however_its_replicas_arrive() {
    let [mut a, mut b, mut c] = brokers();
    a.deliver(1);
    let early = a.replica(u64::MAX);
    a.deliver(10);
    let whole = a.replica(u64::MAX);
    a.now_us += 2 * MINUTE_US;
    a.deliver(100);
    for replica in [whole, a.replica(0), a.replica(0), early.clone()] {
        b.receive(replica);
    }
    c.receive(early);
    assert_eq!(verdict([&mut a, &mut b, &mut c]).last_1h.messages, 111);
    assert_eq!(verdict([&mut b, &mut c]).last_1h.messages, 111);
}

#[test]
fn a_replica_keeps_aging_when_it_is_passed_on() {
    let [mut a, mut b, mut c] = brokers();
    let after = |broker: &mut Broker, minutes| {
        broker.now_us += minutes * MINUTE_US;
        let sla = verdict([broker]);
        (sla.last_5m.messages, sla.last_1h.messages)
    };
    a.deliver(7);
    b.receive(a.replica(u64::MAX));
    assert_eq!(after(&mut b, 4), (7, 7));
    assert!(b.replicas.all().all(|replica| c.receive(replica)));
    assert_eq!([1, 54, 1].map(|minutes| after(&mut c, minutes)), [(0, 7), (0, 7), (0, 0)]);
    assert_eq!(c.replicas.all().count(), 0);
}

#[test]
fn a_target_that_is_set_anew_starts_with_a_full_budget() {
    let [mut a, mut b, mut c] = brokers();
    a.deliver(7);
    b.receive(a.replica(u64::MAX));
    assert_eq!(verdict([&mut b]).last_1h.messages, 7);
    b.set_target("");
    b.set_target(TARGET);
    c.deliver(1);
    b.receive(c.replica(u64::MAX));
    assert_eq!(verdict([&mut b]).last_1h.messages, 1);

    c.receive(a.replica(u64::MAX));
    c.now_us += 1;
    c.share();
    assert!(c.replicas.all().all(|replica| b.receive(replica)));
    assert_eq!(verdict([&mut b]).last_1h.messages, 1, "an old replica that arrives late is void");

    b.set_target("50% within 1s");
    assert_eq!(verdict([&mut c, &mut b]).state(), State::Idle, "c has not heard of the new target yet");
}

#[test]
fn beyond_the_limit_only_known_replicas_are_updated() {
    let [mut a, mut b, _] = brokers();
    a.deliver(1);
    let (replica, limit) = (a.replica(0), REPLICAS_MAX as Process);
    let mut is_taken = |process| b.receive(Replica { process, ..replica.clone() });
    assert!((0..limit).all(&mut is_taken));
    assert_eq!([limit, 0].map(is_taken), [false, true]);
}
