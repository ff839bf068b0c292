//! The targets that the assignors compute, for random groups.

use std::collections::BTreeMap;

use queen_testing::{Random, seeds};
use queen_wire::kafka::consumer_group_heartbeat::Request;

use super::{Coordinator, HEARTBEAT_MS, Partitions, described, joining};

const TOPICS: [&str; 4] = ["a", "b", "c", "d"];

type Targets = BTreeMap<String, Partitions>;

impl Coordinator {
    fn with_random_topics(random: &mut Random) -> Self {
        let mut coordinator = Self::new();
        TOPICS.into_iter().for_each(|name| coordinator.grow(name, random.within(1..=20) as u32));
        coordinator
    }

    fn targets(&self) -> Targets {
        let members = self.describe().unwrap().members.into_iter();
        members.map(|member| (member.member_id.into_owned(), described(&member.target_assignment))).collect()
    }

    fn leave(&mut self, member_id: &str) {
        self.heartbeat(&Request { member_epoch: -1, ..joining(member_id, &[]) }).unwrap();
    }
}

/// How many partitions have gone from one member to another that was there before too.
fn moves_between_old_members(before: &Targets, after: &Targets) -> usize {
    let stayers = Vec::from_iter(before.keys().filter(|id| after.contains_key(*id)));
    let had = Partitions::from_iter(stayers.iter().flat_map(|id| &before[*id]).copied());
    stayers.iter().map(|id| after[*id].difference(&before[*id]).filter(|gained| had.contains(gained)).count()).sum()
}

#[test]
fn uniform_is_even_and_moves_only_what_a_new_member_takes_or_a_leaver_had() {
    for seed in seeds(15) {
        let random = &mut Random::new(seed);
        let mut coordinator = Coordinator::with_random_topics(random);
        let total: usize = coordinator.topics.values().map(|topic| topic.width as usize).sum();
        coordinator.heartbeat(&joining("stays", &TOPICS)).unwrap();
        for _ in 0..30 {
            let (before, id) = (coordinator.targets(), random.below(12_u64).to_string());
            if before.contains_key(&id) {
                coordinator.leave(&id);
                coordinator.heartbeat(&joining("stays", &TOPICS)).unwrap();
            } else {
                coordinator.heartbeat(&joining(&id, &TOPICS)).unwrap();
            }
            let after = coordinator.targets();
            let quota = total / after.len();
            assert!(after.values().all(|target| (quota..=quota + 1).contains(&target.len())), "seed {seed}");
            assert_eq!(after.values().map(Partitions::len).sum::<usize>(), total, "seed {seed}");
            assert_eq!(moves_between_old_members(&before, &after), 0, "seed {seed}");
            assert!(after.get(&id).is_none_or(|taken| taken.len() == quota), "seed {seed}");
        }
    }
}

#[test]
fn with_different_subscriptions_no_partition_could_go_to_a_member_with_two_fewer() {
    for seed in seeds(40) {
        let random = &mut Random::new(seed);
        let (mut coordinator, mut wanted) = (Coordinator::with_random_topics(random), BTreeMap::new());
        for _ in 0..12 {
            let id = random.below(8_u64).to_string();
            let topics = Vec::from_iter(TOPICS.into_iter().filter(|_| random.one_in(2)));
            coordinator.heartbeat(&joining(&id, &topics)).unwrap();
            wanted.insert(id, topics);
            let targets = coordinator.targets();
            for (name, topic) in &coordinator.topics {
                let count = |id: &String| targets[id].iter().filter(|(of, _)| *of == topic.id).count();
                let (subscribers, others): (Vec<_>, Vec<_>) = wanted.keys().partition(|id| wanted[*id].contains(name));
                assert!(others.into_iter().all(|id| count(id) == 0), "seed {seed}");
                let Some(least) = subscribers.iter().map(|id| targets[*id].len()).min() else { continue };
                assert_eq!(subscribers.iter().map(|id| count(id)).sum::<usize>(), topic.width as usize, "seed {seed}");
                assert!(subscribers.iter().all(|id| count(id) == 0 || targets[*id].len() <= least + 1), "seed {seed}");
            }
        }
    }
}

#[test]
fn the_partitions_of_a_leaver_go_to_the_members_whose_heartbeats_come_first() {
    let mut coordinator = Coordinator::new();
    coordinator.grow("a", 10);
    for id in ["leaver", "d", "b", "a", "c"] {
        coordinator.heartbeat(&joining(id, &["a"])).unwrap();
        coordinator.now_ms += HEARTBEAT_MS / 5;
    }
    coordinator.leave("leaver");
    coordinator.heartbeat(&joining("d", &["a"])).unwrap();
    assert_eq!(Vec::from_iter(coordinator.targets().values().map(Partitions::len)), [2, 3, 2, 3]);
}

#[test]
fn range_needs_a_majority_and_orders_static_members_by_their_instance_ids() {
    let mut coordinator = Coordinator::new();
    coordinator.grow("a", 5);
    let mut join = |id, instance_id, server_assignor| {
        coordinator.heartbeat(&Request { instance_id, server_assignor, ..joining(id, &["a"]) }).unwrap();
        coordinator.describe().unwrap().assignor_name
    };
    assert_eq!(join("1", Some("z"), Some("range")), "range");
    assert_eq!(join("2", Some("y"), Some("uniform")), "uniform");
    assert_eq!(join("2", Some("y"), None), "range");
    let indexes = |target: Partitions| Vec::from_iter(target.into_iter().map(|(_, index)| index));
    assert_eq!(Vec::from_iter(coordinator.targets().into_values().map(indexes)), [vec![3, 4], vec![0, 1, 2]]);
}
