//! A seeded simulation. Clients of both protocols start, stop, crash and miss responses, topics change, and the coordinator
//! restarts from what it has stored. No two members ever read one partition, and once all is calm each has an owner.

use std::{collections::BTreeMap, mem};

use bytes::{BufMut, Bytes};
use queen_kafka::group::{AnyGroup, Description, Join, MemberRef, Reply, Sender, SyncRequest, consumer::Pattern};
use queen_testing::{Random, seeds};
use queen_wire::kafka::{
    ErrorCode, Uuid,
    consumer_group_heartbeat::Request,
    consumer_protocol::{Assignment, Subscription},
    join_group,
};

use super::{CLASSIC, CONSUMER, Coordinator, HEARTBEAT_MS, Partitions, REBALANCE_MS, SESSION_MS, joining, to_wire};

const TOPICS: [&str; 3] = ["a", "ab", "c"];
const STEPS: usize = 400;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Protocol {
    #[default]
    Consumer,
    /// Classic, and reads on while it joins.
    Cooperative,
    /// Classic, and stops reading to join.
    Eager,
}

/// What a classic client does next.
#[derive(Clone, Debug, Default, PartialEq)]
enum Next {
    #[default]
    Join,
    Wait,
    Sync(Vec<(String, Bytes)>),
    Heartbeat,
}

#[derive(Debug, Default)]
struct Client {
    is_running: bool,
    protocol: Protocol,
    member: MemberRef,
    epoch: i32,
    topics: Vec<&'static str>,
    regex: &'static str,
    /// What it reads, and what it was last told to.
    reading: Partitions,
    told: Partitions,
    /// Whether it has missed a response, or has something new to say.
    says_all: bool,
    next: Next,
}

impl Client {
    fn wants(&self, topic: &str) -> bool {
        self.topics.contains(&topic) || Pattern::new(self.regex).unwrap().matches(topic)
    }

    fn start_over(&mut self) {
        (self.epoch, self.reading, self.told, self.next) = (0, Partitions::new(), Partitions::new(), Next::Join);
    }
}

struct World {
    random: Random,
    coordinator: Coordinator,
    clients: Vec<Client>,
    /// The revision, generation and snapshot that are stored.
    stored: (u64, i32, Vec<u8>),
    has_classic_clients: bool,
    is_calm: bool,
}

impl World {
    fn new(seed: u64) -> Self {
        let (mut random, mut coordinator) = (Random::new(seed), Coordinator::new());
        TOPICS.into_iter().for_each(|name| coordinator.grow(name, random.within(1..=6) as u32));
        let clients = (0..random.within(2..=6)).map(|_| Client::default()).collect();
        let has_classic_clients = random.one_in(2);
        Self { random, coordinator, clients, stored: (0, 0, Vec::new()), has_classic_clients, is_calm: false }
    }

    fn disturb(&mut self) {
        let (at, topic) = (self.random.below(self.clients.len()), self.random.pick(&TOPICS));
        match self.random.below(100) {
            0..20 if !self.clients[at].is_running => self.start(at),
            0..2 => self.stop(at),
            2 => self.clients[at] = Client::default(),
            3..5 if self.clients[at].protocol == Protocol::Consumer => self.subscribe(at),
            20 => self.coordinator.grow(topic, 2),
            // Classic clients cannot tell a topic from an earlier one with its name.
            21 if !self.has_classic_clients => drop(self.coordinator.topics.remove(topic)),
            22..24 => self.restart_coordinator(),
            24..30 => {
                let duration_ms = self.random.within(0..=2 * HEARTBEAT_MS);
                self.advance(duration_ms);
            }
            _ => self.act(at),
        }
        self.settle();
    }

    fn start(&mut self, at: usize) {
        let protocols = [Protocol::Consumer, Protocol::Cooperative, Protocol::Eager];
        let protocol = if self.has_classic_clients { self.random.pick(&protocols) } else { Protocol::Consumer };
        let member_id = if protocol == Protocol::Consumer { self.random.next_u64().to_string() } else { String::new() };
        let member = MemberRef { member_id, instance_id: at.is_multiple_of(3).then(|| format!("instance-{at}")) };
        self.clients[at] = Client { is_running: true, protocol, member, ..Client::default() };
        self.subscribe(at);
    }

    fn subscribe(&mut self, at: usize) {
        let client = &mut self.clients[at];
        client.topics = TOPICS.into_iter().filter(|_| self.random.chance(70)).collect();
        client.regex = if client.protocol == Protocol::Consumer { self.random.pick(&["", "", "a.?"]) } else { "" };
        client.says_all = true;
    }

    fn stop(&mut self, at: usize) {
        let Client { protocol, member, .. } = mem::take(&mut self.clients[at]);
        let instance_id = member.instance_id.as_deref();
        if protocol == Protocol::Consumer {
            let member_epoch = if instance_id.is_some() { -2 } else { -1 };
            let _or_unknown =
                self.coordinator.heartbeat(&Request { member_epoch, instance_id, ..joining(&member.member_id, &[]) });
        } else if instance_id.is_none() {
            self.coordinator.group.leave(&member, self.coordinator.now_ms);
        }
    }

    fn restart_coordinator(&mut self) {
        let (_, generation, snapshot) = &self.stored;
        let restored = AnyGroup::restore(CLASSIC, CONSUMER, snapshot, self.coordinator.now_ms);
        assert_eq!(restored.is_some(), !snapshot.is_empty());
        let before = self.coordinator.describe();
        self.coordinator.group = restored.unwrap_or_else(|| AnyGroup::new(CLASSIC, CONSUMER, *generation));
        assert_eq!(self.coordinator.describe(), before, "a change was not stored");
        self.stored.0 = self.coordinator.group.revision();
        for client in self.clients.iter_mut().filter(|client| client.next == Next::Wait) {
            client.next = Next::Join;
        }
    }

    fn advance(&mut self, duration_ms: u64) {
        self.coordinator.now_ms += duration_ms;
        self.coordinator.group.tick(self.coordinator.now_ms);
    }

    fn act(&mut self, at: usize) {
        match self.clients[at].protocol {
            _ if !self.clients[at].is_running => {}
            Protocol::Consumer => self.act_as_consumer(at),
            Protocol::Cooperative | Protocol::Eager => self.act_as_classic(at),
        }
    }

    fn act_as_consumer(&mut self, at: usize) {
        let (is_slow, misses_response) =
            (!self.is_calm && self.random.one_in(3), !self.is_calm && self.random.one_in(8));
        let client = &mut self.clients[at];
        let has_news = !is_slow && mem::replace(&mut client.reading, client.told.clone()) != client.told;
        let says_all = client.says_all || client.epoch == 0;
        let outcome = self.coordinator.heartbeat(&Request {
            group_id: "g",
            member_id: &client.member.member_id,
            member_epoch: client.epoch,
            instance_id: client.member.instance_id.as_deref(),
            rebalance_timeout_ms: if says_all { REBALANCE_MS as i32 } else { -1 },
            subscribed_topic_names: says_all.then(|| client.topics.clone()),
            subscribed_topic_regex: says_all.then_some(client.regex),
            topic_partitions: (says_all || has_news).then(|| to_wire(&client.reading)),
            ..Request::default()
        });
        client.says_all = misses_response || outcome.is_err();
        match outcome.map_err(|error| error.code) {
            _ if misses_response => {}
            Ok(response) => {
                client.epoch = response.member_epoch;
                if let Some(assignment) = response.assignment {
                    let topics = assignment.topic_partitions.iter();
                    client.told =
                        topics.flat_map(|of| of.partitions.iter().map(|&index| (of.topic_id, index))).collect();
                    // It starts at once, and takes its time to stop.
                    client.reading.extend(&client.told);
                }
            }
            Err(ErrorCode::UNKNOWN_MEMBER_ID) => client.start_over(),
            Err(ErrorCode::UNRELEASED_INSTANCE_ID | ErrorCode::COORDINATOR_LOAD_IN_PROGRESS) if client.epoch == 0 => {}
            Err(code) => panic!("a member that follows the protocol has got {code}"),
        }
    }

    fn act_as_classic(&mut self, at: usize) {
        let (now_ms, client) = (self.coordinator.now_ms, &mut self.clients[at]);
        let (member, generation) = (client.member.clone(), client.epoch);
        match mem::replace(&mut client.next, Next::Wait) {
            Next::Wait => {}
            Next::Join => {
                if client.protocol == Protocol::Eager {
                    client.reading.clear();
                }
                let join = Join {
                    member,
                    client_id: "classic".into(),
                    client_host: "/192.0.2.2".into(),
                    session_timeout_ms: SESSION_MS as i32,
                    rebalance_timeout_ms: REBALANCE_MS as i32,
                    protocol_type: "consumer".into(),
                    protocols: vec![("sticky".into(), self.metadata(&self.clients[at]))],
                    version: 9,
                    entropy: self.random.next_u64().into(),
                };
                let found = self.coordinator.look_up(Sender::Join(&join));
                self.coordinator.group.join(at, join, &found, now_ms);
            }
            Next::Sync(assignments) => {
                let request = SyncRequest { member, generation, assignments, ..SyncRequest::default() };
                self.coordinator.group.sync(at, request, now_ms);
            }
            Next::Heartbeat => {
                self.coordinator.look_up(Sender::Classic(&member));
                let code = self.coordinator.group.heartbeat(&member, generation, now_ms);
                self.go_on(at, code, Next::Heartbeat);
            }
        }
    }

    /// A subscription in version 1.
    fn metadata(&self, client: &Client) -> Bytes {
        let mut bytes = vec![0, 1];
        bytes.put_i32(client.topics.len() as i32);
        for topic in &client.topics {
            bytes.put_i16(topic.len() as i16);
            bytes.put_slice(topic.as_bytes());
        }
        bytes.put_i32(-1);
        // The owned partitions are written as in an assignment, between its version and its user data.
        let owned = self.assignment(&client.reading);
        bytes.put_slice(&owned[2..owned.len() - 4]);
        bytes.into()
    }

    fn assignment(&self, partitions: &Partitions) -> Bytes {
        let name = |id: Uuid| &*self.coordinator.topics.values().find(|topic| topic.id == id).unwrap().name;
        let partitions = partitions.iter().map(|&(id, index)| (name(id), vec![index])).collect();
        Assignment { partitions, user_data: None }.encode(1).into()
    }

    fn by_id(&self, named: &[(&str, Vec<i32>)]) -> Partitions {
        let topics = &self.coordinator.topics;
        named.iter().flat_map(|(name, indexes)| indexes.iter().map(|&index| (topics[*name].id, index))).collect()
    }

    /// A leader deals the partitions out, but holds back those that another member still reads.
    fn lead(&self, members: &[join_group::Member<'_>]) -> Vec<(String, Bytes)> {
        let subscriptions =
            Vec::from_iter(members.iter().map(|member| Subscription::decode(&member.metadata).unwrap()));
        let owned = Vec::from_iter(subscriptions.iter().map(|subscription| self.by_id(&subscription.owned)));
        let mut shares = vec![Partitions::new(); members.len()];
        for (name, topic) in &self.coordinator.topics {
            let subscribers = (0..members.len()).filter(|&at| subscriptions[at].topics.contains(name));
            for (index, to) in (0..topic.width as i32).zip(subscribers.cycle()) {
                if (0..members.len()).all(|at| at == to || !owned[at].contains(&(topic.id, index))) {
                    shares[to].insert((topic.id, index));
                }
            }
        }
        members
            .iter()
            .zip(&shares)
            .map(|(member, share)| (member.member_id.to_string(), self.assignment(share)))
            .collect()
    }

    fn go_on(&mut self, at: usize, code: ErrorCode, next: Next) {
        let client = &mut self.clients[at];
        match code {
            ErrorCode::NONE => client.next = next,
            ErrorCode::REBALANCE_IN_PROGRESS | ErrorCode::MEMBER_ID_REQUIRED => client.next = Next::Join,
            ErrorCode::ILLEGAL_GENERATION => client.start_over(),
            ErrorCode::UNKNOWN_MEMBER_ID | ErrorCode::FENCED_INSTANCE_ID => {
                client.member.member_id.clear();
                client.start_over();
            }
            code => panic!("a classic member has got {code}"),
        }
    }

    fn receive(&mut self, at: usize, reply: Reply) {
        match reply {
            Reply::Join(response) => {
                let (code, next) = (response.error_code, Next::Sync(self.lead(&response.members)));
                if matches!(code, ErrorCode::NONE | ErrorCode::MEMBER_ID_REQUIRED) {
                    self.clients[at].member.member_id = response.member_id.into_owned();
                    self.clients[at].epoch = response.generation_id;
                }
                self.go_on(at, code, next);
            }
            Reply::Sync(response) if response.error_code == ErrorCode::NONE => {
                let told = self.by_id(&Assignment::decode(&response.assignment).unwrap().partitions);
                let client = &mut self.clients[at];
                let has_revoked = !client.reading.is_subset(&told);
                (client.reading, client.next) = (told, if has_revoked { Next::Join } else { Next::Heartbeat });
            }
            Reply::Sync(response) => self.go_on(at, response.error_code, Next::Join),
        }
    }

    /// Stores, sends replies, and checks that no partition has two owners.
    fn settle(&mut self) {
        // The requests of clients that are gone are cancelled before their numbers are used again.
        for at in (0..self.clients.len()).filter(|&at| !self.clients[at].is_running) {
            self.coordinator.group.cancel(at, self.coordinator.now_ms);
        }
        let group = &mut self.coordinator.group;
        if group.revision() != self.stored.0 {
            self.stored = (group.revision(), group.generation(), group.snapshot());
        }
        for (at, reply) in group.take_replies() {
            if self.clients[at].is_running {
                self.receive(at, reply);
            }
        }
        // A client that has lost its membership reads on until it is told, but cannot commit.
        let (mut owners, Coordinator { group, now_ms, .. }) = (BTreeMap::new(), &self.coordinator);
        let ids = member_ids(group);
        assert_eq!(group.due_ms().is_none(), group.is_vacant());
        for (at, client) in self.clients.iter().enumerate().filter(|(_, client)| ids.contains(&client.member.member_id))
        {
            let is_absent = client.protocol != Protocol::Consumer && self.is_behind(client);
            for partition in client.reading.iter().filter(|_| !is_absent) {
                assert_eq!(owners.insert(partition, at), None, "{partition:?} has two owners at {now_ms} ms");
            }
        }
    }

    /// Whether a classic static member has slept through a rebalance. It keeps its place, and learns of its loss later.
    fn is_behind(&self, client: &Client) -> bool {
        client.member.instance_id.is_some() && client.epoch != self.coordinator.group.generation()
    }

    fn calm_down(&mut self, rounds: u64) {
        self.is_calm = true;
        for _ in 0..rounds {
            for at in 0..self.clients.len() {
                self.act(at);
                self.settle();
            }
            self.advance(HEARTBEAT_MS);
            self.settle();
        }
    }

    fn check_outcome(&self) {
        let running = Vec::from_iter(self.clients.iter().filter(|client| client.is_running));
        let group = &self.coordinator.group;
        assert_eq!(
            (group.members(), group.state()),
            (running.len(), if running.is_empty() { "Empty" } else { "Stable" })
        );
        assert!(running.iter().all(|client| client.epoch == group.generation()));
        let is_classic = running.iter().all(|client| client.protocol != Protocol::Consumer);
        assert_eq!(self.coordinator.describe().is_none(), is_classic);
        // These classic leaders do not watch the topics, or balance them.
        for (name, topic) in self.coordinator.topics.iter().filter(|_| !is_classic) {
            let least = running.iter().filter(|client| client.wants(name)).map(|client| client.reading.len()).min();
            for partition in (0..topic.width as i32).map(|index| (topic.id, index)) {
                let owner = running.iter().find(|client| client.reading.contains(&partition));
                assert_eq!(owner.is_some(), least.is_some(), "{partition:?}");
                assert!(
                    owner.zip(least).is_none_or(|(owner, least)| owner.wants(name) && owner.reading.len() <= least + 1)
                );
            }
        }
        let exists = |(id, _): &(Uuid, i32)| self.coordinator.topics.values().any(|topic| topic.id == *id);
        assert!(running.iter().all(|client| client.reading.iter().all(exists)));
    }
}

fn member_ids(group: &AnyGroup<usize>) -> Vec<String> {
    match group.describe() {
        Some(Description::Classic(group)) => group.members.into_iter().map(|member| member.member_id.into()).collect(),
        Some(Description::Consumer(group) | Description::Share(group)) => {
            group.members.into_iter().map(|member| member.member_id.into()).collect()
        }
        None => Vec::new(),
    }
}

#[test]
fn no_partition_has_two_owners_and_every_group_converges() {
    for seed in seeds(15) {
        let mut world = World::new(seed);
        (0..STEPS).for_each(|_| world.disturb());
        world.calm_down((SESSION_MS + 2 * REBALANCE_MS) / HEARTBEAT_MS);
        world.check_outcome();
        let revision = world.coordinator.group.revision();
        world.calm_down(3);
        assert_eq!(world.coordinator.group.revision(), revision, "a stable group stores nothing");
        world.clients.fill_with(Client::default);
        world.calm_down(2 * SESSION_MS / HEARTBEAT_MS + 1);
        assert!(world.coordinator.group.is_vacant());
    }
}
