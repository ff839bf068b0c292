//! Random clients share the partitions of a topic while they crash, stall, leave and lose their answers. Their
//! coordinator restarts too, also just before and after it has stored a change.
//!
//! Throughout, a partition has one owner per generation, no generation starts twice, stale commits are refused, no token
//! is answered twice and memory stays bounded. The group must become stable when the faults end, stay so over a restart,
//! and become vacant when the clients stop.

use std::collections::{BTreeMap, BTreeSet};

use queen_kafka::group::{Group, GroupState, Reply, SyncRequest};
use queen_testing::{Random, seeds};
use queen_wire::kafka::{ErrorCode, join_group};

use super::*;

const PARTITIONS: u8 = 12;
const FAULTY_STEPS: usize = 1_500;
const RECOVERY_MS: u64 = 6 * REBALANCE_MS;

#[test]
fn a_group_keeps_its_invariants_under_faults_and_recovers() {
    seeds(20).for_each(|seed| World::new(seed).run());
}

/// What a client does on its next turn.
#[derive(Clone, Debug, Default, PartialEq)]
enum Action {
    #[default]
    Join,
    Sync {
        assignments: Vec<(String, Bytes)>,
    },
    Wait {
        token: u64,
    },
    Consume {
        partitions: Vec<u8>,
    },
}

#[derive(Default)]
struct Client {
    member: MemberRef,
    generation: i32,
    next: Action,
    stalled_until_ms: u64,
}

impl Client {
    fn handle_error(&mut self, code: ErrorCode) {
        match code {
            ErrorCode::UNKNOWN_MEMBER_ID => self.member.member_id.clear(),
            ErrorCode::REBALANCE_IN_PROGRESS | ErrorCode::ILLEGAL_GENERATION | ErrorCode::COORDINATOR_NOT_AVAILABLE => {
            }
            _ => panic!("a correct client received {code}"),
        }
        self.next = Action::Join;
    }

    fn handle_join(&mut self, response: &join_group::Response) {
        self.next = match response.error_code {
            ErrorCode::NONE => Action::Sync { assignments: round_robin(&response.members) },
            ErrorCode::MEMBER_ID_REQUIRED => Action::Join,
            code => return self.handle_error(code),
        };
        self.member.member_id = response.member_id.to_string();
        self.generation = response.generation_id;
    }
}

fn round_robin(members: &[join_group::Member]) -> Vec<(String, Bytes)> {
    let share = |index| (0..PARTITIONS).skip(index).step_by(members.len()).collect();
    members.iter().enumerate().map(|(index, member)| (member.member_id.to_string(), share(index))).collect()
}

/// What the coordinator has stored.
#[derive(Default)]
struct Store {
    generation: i32,
    snapshot: Vec<u8>,
    revision: u64,
}

struct World {
    random: Random,
    config: GroupConfig,
    store: Store,
    /// The members of each generation, as its leader was told of them. Static ones go by their instance ids.
    generations: BTreeMap<i32, BTreeSet<String>>,
    group: Group<u64>,
    now_ms: u64,
    clients: Vec<Client>,
    unanswered: BTreeSet<u64>,
    /// The member that last received each partition, by generation and partition.
    owners: BTreeMap<(i32, u8), MemberRef>,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let config = GroupConfig { join_delay_ms: random.pick(&[0, DELAY_MS]), ..CONFIG };
        let mut clients: Vec<_> = (0..random.within(1..=7)).map(|_| Client::default()).collect();
        for (index, client) in clients.iter_mut().enumerate() {
            client.member.instance_id = random.one_in(3).then(|| format!("instance-{index}"));
        }
        Self {
            random,
            config,
            store: Store::default(),
            generations: BTreeMap::new(),
            group: Group::new(config),
            now_ms: 0,
            clients,
            unanswered: BTreeSet::new(),
            owners: BTreeMap::new(),
        }
    }

    fn run(mut self) {
        let fault_percent = self.random.pick(&[2, 10, 30]);
        for _ in 0..FAULTY_STEPS {
            let index = self.random.below(self.clients.len());
            if self.random.chance(fault_percent) {
                self.inject_fault(index);
            } else {
                self.take_turn(index);
            }
            self.deliver(fault_percent);
            let step_ms = self.random.below(400);
            self.advance(step_ms);
        }
        self.check_recovery();
        let (generation, description) = (self.group.generation(), self.group.describe());
        self.restart();
        self.check_recovery();
        assert_eq!((self.group.generation(), self.group.describe()), (generation, description));
        self.restart();
        self.advance(REBALANCE_MS + SESSION_MS);
        assert!(self.group.is_vacant());
        assert!(self.group.memory_bytes() <= size_of::<Group<u64>>() + "consumer".len() + "sticky".len());
    }

    fn check_recovery(&mut self) {
        for _ in 0..RECOVERY_MS / 1_000 {
            for index in 0..self.clients.len() {
                self.take_turn(index);
                self.deliver(0);
            }
            self.advance(1_000);
        }
        assert_eq!((self.group.state(), self.group.members()), (GroupState::Stable, self.clients.len()));
        assert_eq!(self.unanswered, BTreeSet::new());
        let mut consumed = Vec::new();
        for client in &self.clients {
            let Action::Consume { partitions } = &client.next else { panic!("a client is stuck at {:?}", client.next) };
            consumed.extend_from_slice(partitions);
        }
        consumed.sort_unstable();
        assert_eq!(consumed, Vec::from_iter(0..PARTITIONS));
    }

    fn inject_fault(&mut self, index: usize) {
        let client = &mut self.clients[index];
        match (self.random.below(6), &client.next) {
            (0, _) => client.stalled_until_ms = self.now_ms + self.random.below(2 * REBALANCE_MS),
            // The process restarts.
            (1, _) => {
                client.member.member_id.clear();
                client.next = Action::Join;
            }
            (2, _) => _ = self.group.leave(&client.member, self.now_ms),
            (3, Action::Wait { token }) => self.group.cancel(*token, self.now_ms),
            // The client asks for its assignment again.
            (4, Action::Consume { .. }) => client.next = Action::Sync { assignments: Vec::new() },
            // The client times out and joins again.
            _ => client.next = Action::Join,
        }
    }

    fn take_turn(&mut self, index: usize) {
        let client = &mut self.clients[index];
        if client.stalled_until_ms > self.now_ms {
            return;
        }
        let (member, generation, token) = (client.member.clone(), client.generation, self.random.next_u64());
        match client.next.clone() {
            Action::Wait { .. } => return,
            Action::Consume { .. } => return self.commit_and_heartbeat(index),
            Action::Join => {
                let names: &[_] = if self.random.one_in(8) { &["sticky", "range"] } else { &["range"] };
                let join = Join {
                    protocols: protocols(names, "orders"),
                    rebalance_timeout_ms: self.random.pick(&[-1, 4_000, 4_000, REBALANCE_MS as i32]),
                    version: self.random.pick(&[3, 5, 9]),
                    entropy: token.into(),
                    ..join_of(&member)
                };
                self.group.join(token, join, self.now_ms);
            }
            Action::Sync { assignments } => {
                let request = SyncRequest { member, generation, assignments, ..Default::default() };
                self.group.sync(token, request, self.now_ms);
            }
        }
        client.next = Action::Wait { token };
        self.unanswered.insert(token);
    }

    fn commit_and_heartbeat(&mut self, index: usize) {
        let client = &mut self.clients[index];
        if self.group.check_commit(&client.member, client.generation, self.now_ms).is_ok() {
            assert_eq!(client.generation, self.group.generation(), "a stale commit was accepted");
        }
        match self.group.heartbeat(&client.member, client.generation, self.now_ms) {
            ErrorCode::NONE => {}
            code => client.handle_error(code),
        }
    }

    fn store_changes(&mut self) {
        let (group, store) = (&self.group, &mut self.store);
        if store.revision != group.revision() {
            *store = Store { generation: group.generation(), snapshot: group.snapshot(), revision: group.revision() };
        }
        assert_eq!(store.generation, group.generation());
        assert!(store.snapshot.len() < group.memory_bytes());
        // Only those who join a rebalance may be missing. A lost change stays lost, so a check now and then finds it.
        if group.state() != GroupState::PreparingRebalance && self.random.one_in(8) {
            assert_eq!(store.snapshot, group.snapshot(), "a change was not stored");
        }
    }

    /// Replaces the coordinator. Clients repeat the requests that waited, or join again.
    fn restart(&mut self) {
        self.group = Group::restore(self.config, &self.store.snapshot, self.now_ms).unwrap_or_else(|| {
            assert!(self.store.snapshot.is_empty(), "a snapshot cannot be read");
            let mut group = Group::new(self.config);
            group.continue_after(self.store.generation);
            group
        });
        self.store.revision = self.group.revision();
        self.unanswered.clear();
        for client in self.clients.iter_mut().filter(|client| matches!(client.next, Action::Wait { .. })) {
            let syncs = !client.member.member_id.is_empty() && self.random.one_in(2);
            client.next = if syncs { Action::Sync { assignments: Vec::new() } } else { Action::Join };
        }
    }

    fn maybe_restart(&mut self, fault_percent: u64) {
        if self.random.chance(fault_percent) && self.random.one_in(10) {
            // An older broker has had the group in between, or the disk was full.
            if self.random.one_in(10) {
                self.store.snapshot.clear();
            }
            self.restart();
        }
    }

    fn deliver(&mut self, loss_percent: u64) {
        self.maybe_restart(loss_percent);
        self.store_changes();
        self.maybe_restart(loss_percent);
        for (token, reply) in self.group.take_replies() {
            assert!(self.unanswered.remove(&token), "a token was answered twice");
            if let Reply::Join(response) = &reply {
                self.check_generation(response);
            }
            let waiting = Action::Wait { token };
            let Some(index) = self.clients.iter().position(|client| client.next == waiting) else { continue };
            let client = &mut self.clients[index];
            match reply {
                _ if self.random.chance(loss_percent) => client.next = Action::Join,
                Reply::Join(response) => client.handle_join(&response),
                Reply::Sync(response) if response.error_code != ErrorCode::NONE => {
                    client.handle_error(response.error_code)
                }
                Reply::Sync(response) => self.take_partitions(index, response.assignment.into()),
            }
        }
    }

    fn check_generation(&mut self, response: &join_group::Response) {
        let name =
            |member: &join_group::Member| member.group_instance_id.as_ref().unwrap_or(&member.member_id).to_string();
        let members: BTreeSet<_> = response.members.iter().map(name).collect();
        if !members.is_empty() {
            let first = self.generations.entry(response.generation_id).or_insert_with(|| members.clone());
            assert_eq!(*first, members, "a generation has started twice");
        }
    }

    /// Within a generation, a partition may only pass to the successor of a static member. The old process is fenced.
    fn take_partitions(&mut self, index: usize, partitions: Vec<u8>) {
        let Client { member, generation, next, .. } = &mut self.clients[index];
        for partition in &partitions {
            let previous = self.owners.insert((*generation, *partition), member.clone());
            if let Some(previous) = previous.filter(|previous| previous != member) {
                assert_eq!(previous.instance_id, member.instance_id, "partition {partition} has two owners");
                let commit = self.group.check_commit(&previous, *generation, self.now_ms);
                assert_eq!(commit, Err(ErrorCode::FENCED_INSTANCE_ID), "partition {partition} has two owners");
            }
        }
        *next = Action::Consume { partitions };
    }

    fn advance(&mut self, duration_ms: u64) {
        self.now_ms += duration_ms;
        self.group.tick(self.now_ms);
        assert_eq!(self.group.due_ms().is_none(), self.group.is_vacant());
        assert_eq!(self.group.state() == GroupState::Empty, self.group.members() == 0);
        assert!(self.group.memory_bytes() < 32 << 10, "abandoned members pile up");
    }
}
