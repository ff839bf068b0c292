//! Three to five nodes in virtual time, with crashes, restarts, pauses and network partitions. Once the faults have ended, all
//! nodes have to agree on the members and on every owner.
//!
//! Each run has a seed. A failure prints it, and `QUEEN_SIM_SEED` runs that seed alone.

mod network;

use std::collections::BTreeSet;

use network::{FAULTY_DELAYS_MS, Network, Port, SECRET};
use queen_ids::TenantId;
use queen_mesh::{DEADLINES_MS, FrameKind, QUIET_MS};
use queen_testing::{Random, seeds};
use queen_wire::mesh::{Message, PartitionHint, Secret};

/// How long faults are injected.
const FAULTS_MS: u64 = 60_000;

/// After this time without faults all nodes have to agree. It covers the longest pause between two dials, a handshake
/// that is stuck, and some time besides. It is less than the time for which a leaving node is left out.
const RECOVERY_MS: u64 = 20_000;

/// All data arrives within a millisecond.
const NORMAL_DELAYS_MS: (u64, u64) = (1, 0);

struct World {
    seed: u64,
    network: Network,
    has_left: BTreeSet<usize>,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let count = 3 + random.below(3) as usize;
        Self::of(count, seed, random)
    }

    fn of(count: usize, seed: u64, random: Random) -> Self {
        Self { seed, network: Network::new(seed, count, FAULTY_DELAYS_MS, random), has_left: BTreeSet::new() }
    }

    /// Nodes that have found each other on a fast network.
    fn settled(seed: u64) -> Self {
        Self::new(seed).settle()
    }

    fn settle(mut self) -> Self {
        self.network.set_delays(NORMAL_DELAYS_MS);
        let time_ms = 2 * RESTART_MS + self.network.random.below(1_000);
        self.run_for(time_ms);
        self.check();
        self
    }

    /// Node 1 has a call with a deadline.
    fn call(&mut self) {
        self.network.with(1, |node, now_ms| node.note_deadlines(now_ms));
        self.check_for(AT_ONCE_MS);
    }

    /// The numbers of members and of quiet ones, at each node that runs and is not paused.
    fn counts(&self) -> BTreeSet<(usize, usize)> {
        let awake = (0..self.network.count()).filter(|&node| !self.network.is_paused(node));
        let known = awake.filter_map(|node| Some(self.network.node(node)?.members()));
        known.map(|members| (members.members.len(), members.quiet.len())).collect()
    }

    fn run_for(&mut self, time_ms: u64) {
        self.network.run_until(self.network.now_ms + time_ms);
    }

    /// Checks after each event of this time that all nodes agree.
    fn check_for(&mut self, time_ms: u64) {
        let end_ms = self.network.now_ms + time_ms;
        while let Some(at_ms) = self.network.next_ms().filter(|&at_ms| at_ms <= end_ms) {
            self.network.run_until(at_ms);
            self.check();
        }
    }

    /// Injects random faults, some of which end others.
    fn inject_faults(&mut self) {
        let mut at_ms = 100;
        while at_ms < FAULTS_MS {
            self.network.run_until(at_ms);
            self.inject_fault();
            at_ms += 50 + self.network.random.below(2_000);
        }
        self.network.run_until(FAULTS_MS);
    }

    fn start(&mut self, node: usize) {
        self.has_left.remove(&node);
        self.network.start(node);
    }

    fn inject_fault(&mut self) {
        let network = &mut self.network;
        let count = network.count() as u64;
        let (one, other) = (network.random.below(count) as usize, network.random.below(count) as usize);
        match network.random.below(13) {
            0 => network.crash(one),
            1..=2 => {
                if network.node(one).is_none() {
                    self.start(one);
                }
            }
            3 => {
                network.crash(one);
                self.start(one);
            }
            4 if one != other => {
                // One direction, or both.
                network.part(one, other);
                if network.random.below(2) == 0 {
                    network.part(other, one);
                }
            }
            5 => network.heal(),
            6 if one != other => {
                network.forget(one, other);
                if network.random.below(2) == 0 {
                    network.forget(other, one);
                }
            }
            7 => {
                if network.node(one).is_some() && !network.is_paused(one) {
                    network.with(one, |node, now_ms| node.leave(now_ms));
                    self.has_left.insert(one);
                }
            }
            8 => {
                let time_ms = [200, 2_000, 6_000][network.random.below(3) as usize];
                network.pause(one, time_ms);
            }
            9 => network.reject(one, other, &[Port::Mesh][..one % 2]),
            10 => network.with(one, |node, now_ms| node.note_deadlines(now_ms)),
            _ => {
                let place = PartitionHint { queue: "q".into(), ..PartitionHint::default() };
                network.with(one, |node, _| node.send(Message::Available(vec![place])));
            }
        }
    }

    /// Ends all faults. Nodes that have left or crashed start again, the others keep running. Then all nodes have to
    /// agree, also while one of them is gone and after it is back.
    fn recover(&mut self) {
        self.network.set_delays(NORMAL_DELAYS_MS);
        self.network.heal();
        for node in 0..self.network.count() {
            if self.has_left.contains(&node) {
                self.network.crash(node);
            }
            if self.network.node(node).is_none() {
                self.start(node);
            }
        }
        self.network.run_until(FAULTS_MS + RECOVERY_MS);
        self.check();
        // One node is gone for a while.
        let count = self.network.count() as u64;
        let gone = self.network.random.below(count) as usize;
        self.network.crash(gone);
        self.network.run_until(FAULTS_MS + 2 * RECOVERY_MS);
        self.check();
        self.start(gone);
        self.network.run_until(FAULTS_MS + 3 * RECOVERY_MS);
        self.check();
    }

    /// Checks that all running nodes agree on the members, which are these nodes, and on every owner.
    fn check(&self) {
        let seed = self.seed;
        let network = &self.network;
        let here: Vec<_> = (0..network.count()).filter(|&node| network.node(node).is_some()).collect();
        let expected: Vec<_> = here.iter().map(|node| format!("node-{node}")).collect();
        for &index in &here {
            let members = network.node(index).expect("it is there").members();
            let ids: Vec<_> = members.members.iter().map(|member| member.id.to_string()).collect();
            assert_eq!(ids, expected, "seed {seed}: what node {index} knows");
            assert!(!members.is_quiet(&members.me), "seed {seed}: node {index} hears itself");
            assert!(!members.is_starting, "seed {seed}: node {index} has started");
            for (member, &node) in members.members.iter().zip(&here) {
                let incarnation = network.incarnation(node);
                assert_eq!(member.epoch >> 8, incarnation, "seed {seed}: node {index} knows the last incarnation");
                assert!(member.http_addr.ends_with(&format!(".{incarnation}:6632")), "seed {seed}: and its address");
            }
        }
        let first = network.node(here[0]).expect("it is there").members();
        for partition in (0..50).map(|n| n.to_string()) {
            let owner = |members: &queen_fabric::members::Members| {
                members.owner(TenantId::DEFAULT, "queue", &partition).map(|member| member.id.clone())
            };
            for node in here.iter().filter_map(|&index| network.node(index)) {
                assert_eq!(owner(node.members()), owner(first), "seed {seed}: the owner of {partition}");
            }
        }
    }
}

/// After a restart all nodes are members again within this time. The restarted one serves by then.
const RESTART_MS: u64 = 3_000;

/// Brokers are restarted with a new secret, one after the other. One of them may have a version that supports a single
/// secret; it gets the new one once all others have it.
#[test]
fn the_members_are_whole_after_each_restart_that_replaces_the_secret() {
    let new = Secret::new("known to all from now on").expect("a secret");
    for seed in seeds(4) {
        let mut world = World::new(seed);
        world.network.set_delays(NORMAL_DELAYS_MS);
        let older = if seed % 2 == 0 { Some(0) } else { None };
        older.into_iter().for_each(|older| world.network.make_older(older));
        let newer: Vec<_> = (0..world.network.count()).filter(|&node| Some(node) != older).collect();
        let both = newer.iter().map(|&node| (node, new.clone().replacing(SECRET)));
        let steps =
            both.chain(older.map(|older| (older, new.clone()))).chain(newer.iter().map(|&node| (node, new.clone())));
        world.network.run_until(RESTART_MS);
        world.check();
        for ((node, secret), turn) in steps.zip(2..) {
            world.network.crash(node);
            world.network.set_secret(node, secret);
            world.network.start(node);
            world.network.run_until(turn * RESTART_MS);
            world.check();
        }
    }
}

/// The time after which a silent node is no member, plus 2 s.
const FOUND_AGAIN_MS: u64 = 4_000 + 2_000;

/// Runs all nodes, and lets something happen between two of them. `FOUND_AGAIN_MS` later all have to be members, and
/// the two have to receive each other's messages.
fn check_that_two_reconnect(mut disrupt: impl FnMut(&mut Network, u64)) {
    for seed in seeds(8) {
        let mut world = World::new(seed);
        world.network.set_delays(NORMAL_DELAYS_MS);
        let at_ms = RESTART_MS + world.network.random.below(1_000);
        world.network.run_until(at_ms);
        world.check();
        disrupt(&mut world.network, seed);
        world.network.run_until(world.network.now_ms + FOUND_AGAIN_MS);
        world.check();
        for (from, to) in [(0, 1), (1, 0)] {
            let heard =
                |network: &Network| network.heard.get(&(to, format!("node-{from}"))).copied().unwrap_or_default();
            let before = heard(&world.network);
            world.network.with(from, |node, _| node.send(Message::Available(Vec::new())));
            world.network.run_until(world.network.now_ms + 10);
            assert_eq!(heard(&world.network), before + 1, "seed {seed}: a message of node {from} to node {to}");
        }
    }
}

/// A restarted firewall drops the packets of connections that it has not seen begin, and tells neither end.
#[test]
fn connections_that_a_firewall_forgets_are_made_anew() {
    check_that_two_reconnect(|network, _| {
        network.forget(0, 1);
        network.forget(1, 0);
    });
}

/// The node that has dialled the connection still hears the other one. It learns that it is not heard itself when the
/// other one dials it.
#[test]
fn a_single_connection_that_a_firewall_forgets_is_made_anew() {
    check_that_two_reconnect(|network, _| network.forget(0, 1));
}

#[test]
fn two_nodes_that_were_cut_off_reconnect_soon_after_packets_pass_again() {
    check_that_two_reconnect(|network, seed| {
        network.part(0, 1);
        network.part(1, 0);
        network.run_until(network.now_ms + 10_000 + seed * 3_701 % 30_000);
        network.heal();
    });
}

/// A few round trips.
const AT_ONCE_MS: u64 = 50;

#[test]
fn a_cut_between_two_nodes_changes_no_owner_and_hides_neither_a_restart_nor_a_crash() {
    for seed in seeds(4) {
        let mut world = World::settled(seed);
        world.network.part(0, 2);
        if seed % 2 == 0 {
            world.network.part(2, 0);
        }
        world.check_for(8_000);
        world.network.with(2, |node, now_ms| node.leave(now_ms));
        world.run_for(AT_ONCE_MS);
        world.network.crash(2);
        world.check();
        world.run_for(4_000);
        world.start(2);
        world.run_for(AT_ONCE_MS);
        world.check();
        world.network.crash(2);
        world.run_for(4_000 + AT_ONCE_MS);
        world.check();
    }
}

#[test]
fn a_node_serves_at_once_although_a_peer_refuses_or_ignores_its_dials() {
    for seed in seeds(4) {
        let mut world = World::settled(seed);
        world.network.crash(0);
        world.network.crash(1);
        if seed % 2 == 0 {
            world.network.part(1, 0);
        }
        world.run_for(5_000);
        world.start(1);
        world.run_for(AT_ONCE_MS);
        world.check();
    }
}

#[test]
fn a_node_serves_only_while_some_member_lists_it() {
    for seed in seeds(4) {
        let mut world = World::settled(seed);
        let count = world.network.count();
        for node in 1..count {
            world.check_for(3_000);
            world.network.set_peers(node, (1..count).filter(|&other| other != node).collect());
        }
        if seed % 2 == 0 {
            world.network.crash(0);
            world.start(0);
        }
        world.run_for(RECOVERY_MS);
        let members = |node| world.network.node(node).expect("it runs").members();
        assert!(members(0).is_starting && !members(1).is_there("node-0"), "seed {seed}");
        world.network.set_peers(1, (0..count).filter(|&other| other != 1).collect());
        world.run_for(AT_ONCE_MS);
        world.check();
    }
}

#[test]
fn the_members_stay_while_running_nodes_get_a_new_secret() {
    let new = Secret::new("known to all from now on").expect("a secret");
    for seed in seeds(2) {
        let mut world = World::settled(seed);
        let nodes = 0..world.network.count();
        for secret in [new.clone().replacing(SECRET), new.clone()] {
            for node in nodes.clone() {
                world.network.with(node, |node, now_ms| node.set_secret(secret.clone(), now_ms));
                let pause_ms = world.network.random.below(2) * world.network.random.below(2_000);
                world.check_for(pause_ms);
            }
            world.check_for(5_000);
            let mut running = nodes.clone().filter_map(|node| world.network.node(node));
            assert!(running.all(|node| node.stats().by_previous_secret == 0), "seed {seed}");
        }
    }
}

/// Less than the TTL, from the last heartbeat on.
const WITHIN_TTL_MS: u64 = 2_900;

#[test]
fn a_crash_is_known_at_once_as_long_as_there_is_a_witness() {
    for seed in seeds(6) {
        let mut world = World::settled(seed);
        for node in 2..world.network.count() {
            world.network.crash(node);
            world.run_for(10);
            world.check();
            let pause_ms = world.network.random.below(5_000);
            world.check_for(pause_ms);
        }
        world.network.crash(1);
        world.run_for(WITHIN_TTL_MS);
        assert_eq!(world.counts(), [(2, 0)].into(), "seed {seed}");
        // Its last heartbeat may have been on its way.
        world.run_for(4_000 + NORMAL_DELAYS_MS.0 - WITHIN_TTL_MS);
        world.check();
    }
}

#[test]
fn neither_resets_nor_a_firewall_that_rejects_move_a_partition() {
    for seed in seeds(4) {
        for count in [2, 3, 5] {
            let mut world = World::of(count, seed, Random::new(seed)).settle();
            world.call();
            let all = Vec::from_iter((1..count).flat_map(|other| [(0, other), (other, 0)]));
            let firewalls: [(&[_], &[_]); 3] =
                [(&all, &[]), (&all[..2], &[Port::Mesh, Port::Http]), (&all, &[Port::Mesh])];
            for (directions, ports) in firewalls {
                directions.iter().for_each(|&(from, to)| world.network.reject(from, to, ports));
                world.check_for(1_000);
                world.network.heal();
                world.check_for(5_000);
            }
        }
    }
}

#[test]
fn a_paused_node_is_quiet_while_calls_have_deadlines_and_blames_nobody_when_it_wakes() {
    for seed in seeds(4) {
        for (count, pause_ms) in [(2, 200), (3, 200), (3, 2_000), (5, 2_000), (3, 9_000)] {
            let mut world = World::of(count, seed, Random::new(seed)).settle();
            world.call();
            let version = |world: &World| world.network.node(0).expect("it runs").members().version;
            let before = version(&world);
            world.network.pause(0, pause_ms);
            world.check_for(QUIET_MS * 2 / 3);
            assert_eq!(world.counts(), [(count, 0)].into(), "seed {seed}");
            world.run_for(QUIET_MS / 2);
            assert_eq!(world.counts(), [(count, 1)].into(), "seed {seed}");
            world.run_for(pause_ms);
            assert_eq!(world.counts(), [(count, 0)].into(), "seed {seed}");
            assert!(pause_ms > 4_000 || version(&world) == before, "seed {seed}: it has changed its mind");
            world.check();
        }
    }
}

#[test]
fn a_node_that_wakes_after_its_ttl_drops_no_other() {
    for seed in seeds(4) {
        let mut world = World::settled(seed);
        let pause_ms = 4_000 + world.network.random.below(8_000);
        world.network.pause(0, pause_ms);
        for _ in 0..pause_ms + 500 {
            world.run_for(1);
            let members = world.network.node(0).expect("it runs").members();
            assert_eq!(members.members.len(), world.network.count(), "seed {seed}");
        }
    }
}

#[test]
fn lost_packets_make_a_node_quiet_only_if_nobody_hears_it_and_that_one_blames_nobody() {
    for seed in seeds(4) {
        let mut world = World::settled(seed);
        let count = world.network.count();
        world.call();
        for other in 1..count {
            assert_eq!(world.counts(), [(count, 0)].into(), "seed {seed}");
            world.network.part(0, other);
            world.network.part(other, 0);
            world.check_for(2 * QUIET_MS);
        }
        let quiet = |node| world.network.node(node).expect("it runs").members().quiet.clone();
        assert!(quiet(0).is_empty() && (1..count).all(|node| quiet(node) == ["node-0".into()]), "seed {seed}");
    }
}

#[test]
fn heartbeats_are_frequent_only_while_calls_have_deadlines() {
    let mut world = World::settled(1);
    let sent = |world: &World| world.network.node(0).expect("it runs").stats().peers[0].sent[&FrameKind::Heartbeat];
    let in_a_second = |world: &mut World| {
        let before = sent(world);
        world.run_for(1_000);
        sent(world) - before
    };
    assert_eq!(in_a_second(&mut world), 1);
    world.call();
    assert_eq!(in_a_second(&mut world), 40);
    world.run_for(DEADLINES_MS);
    assert_eq!(in_a_second(&mut world), 1);
}

#[test]
fn after_faults_all_nodes_agree_on_members_and_owners() {
    let mut heard = 0;
    for seed in seeds(6) {
        let mut world = World::new(seed);
        world.inject_faults();
        heard += world.network.heard.values().sum::<u64>();
        world.recover();
    }
    assert!(heard > 0, "hints arrive between faults too");
}
