//! Directed tests of the protocol's rules.

use std::collections::BTreeMap;

use queen_kafka::group::{GroupState::*, *};
use queen_wire::kafka::{ErrorCode, join_group};

use super::*;

/// A group with a clock. Requests return their tokens.
struct Fixture {
    group: Group<u32>,
    now_ms: u64,
    last_token: u32,
    replies: BTreeMap<u32, Reply>,
}

impl Fixture {
    fn new() -> Self {
        Self { group: Group::new(CONFIG), now_ms: 0, last_token: 0, replies: BTreeMap::new() }
    }

    /// Generation 1 before any sync. The first member leads.
    fn completing<const N: usize>(joins: [Join; N]) -> (Self, [MemberRef; N]) {
        let mut f = Self::new();
        let joins = joins.map(|join| (join.member.instance_id.clone(), f.join(join)));
        f.advance(DELAY_MS * N.min(2) as u64);
        let members = joins
            .map(|(instance_id, token)| MemberRef { member_id: f.join_reply(token).member_id.into(), instance_id });
        (f, members)
    }

    fn stable<const N: usize>(joins: [Join; N]) -> (Self, [MemberRef; N]) {
        let (mut f, members) = Self::completing(joins);
        for member in &members {
            f.sync(member, &members);
        }
        (f, members)
    }

    fn join(&mut self, join: Join) -> u32 {
        self.last_token += 1;
        self.group.join(self.last_token, Join { entropy: self.last_token.into(), ..join }, self.now_ms);
        self.last_token
    }

    /// Each assignee gets its own id as its assignment.
    fn sync(&mut self, member: &MemberRef, assignees: &[MemberRef]) -> u32 {
        let assignments = assignees.iter().map(|to| (to.member_id.clone(), to.member_id.clone().into())).collect();
        self.send_sync(SyncRequest { member: member.clone(), assignments, ..Default::default() })
    }

    fn send_sync(&mut self, request: SyncRequest) -> u32 {
        self.last_token += 1;
        self.group.sync(self.last_token, SyncRequest { generation: self.group.generation(), ..request }, self.now_ms);
        self.last_token
    }

    fn heartbeat(&mut self, member: &MemberRef) -> ErrorCode {
        self.group.heartbeat(member, self.group.generation(), self.now_ms)
    }

    fn advance(&mut self, duration_ms: u64) {
        self.now_ms += duration_ms;
        while let Some(due_ms) = self.group.due_ms().filter(|due_ms| *due_ms <= self.now_ms) {
            self.group.tick(due_ms);
        }
    }

    /// Replaces the coordinator, after a pause that is longer than any timeout.
    fn restart(&mut self) {
        self.now_ms += 100 * REBALANCE_MS;
        self.group = Group::restore(CONFIG, &self.group.snapshot(), self.now_ms).expect("it has members");
    }

    fn reply(&mut self, token: u32) -> Option<&Reply> {
        self.replies.extend(self.group.take_replies());
        self.replies.get(&token)
    }

    fn code(&mut self, token: u32) -> Option<ErrorCode> {
        self.reply(token).map(|reply| match reply {
            Reply::Join(response) => response.error_code,
            Reply::Sync(response) => response.error_code,
        })
    }

    fn join_reply(&mut self, token: u32) -> join_group::Response<'static> {
        let Some(Reply::Join(response)) = self.reply(token) else { panic!("the join has no reply") };
        response.clone()
    }

    fn join_at_once(&mut self, join: Join) -> join_group::Response<'static> {
        let token = self.join(join);
        self.join_reply(token)
    }

    fn assignment(&mut self, token: u32) -> &[u8] {
        let Some(Reply::Sync(response)) = self.reply(token) else { panic!("the sync has no reply") };
        assert_eq!(response.error_code, ErrorCode::NONE);
        &response.assignment
    }

    /// The state, the generation and the number of members.
    fn summary(&self) -> (GroupState, i32, usize) {
        (self.group.state(), self.group.generation(), self.group.members())
    }
}

fn member(id: &str) -> MemberRef {
    MemberRef { member_id: id.into(), instance_id: None }
}

fn dynamic() -> Join {
    join_of(&member(""))
}

fn instance(id: &str) -> Join {
    Join { version: 9, ..join_of(&MemberRef { instance_id: Some(id.into()), ..member("") }) }
}

fn long_session(join: Join) -> Join {
    Join { session_timeout_ms: CONFIG.session_max_ms as i32, ..join }
}

#[test]
fn a_pending_id_lasts_for_one_session_timeout() {
    let mut f = Fixture::new();
    let response = f.join_at_once(Join { version: 4, ..dynamic() });
    assert_eq!(response.error_code, ErrorCode::MEMBER_ID_REQUIRED);
    assert_eq!(response.member_id, "shop-00000000-0000-0000-0000-000000000001");
    f.advance(SESSION_MS - 1);
    assert!(!f.group.is_vacant());
    f.advance(1);
    assert_eq!(f.join_at_once(join_of(&member(&response.member_id))).error_code, ErrorCode::UNKNOWN_MEMBER_ID);
}

#[test]
fn the_longest_client_id_gives_a_short_member_id() {
    let (_, [member]) = Fixture::stable([Join { client_id: "é".repeat(16_383), ..dynamic() }]);
    assert!(member.member_id.len() < 300);
}

#[test]
fn the_join_delay_repeats_up_to_the_rebalance_timeout() {
    let mut f = Fixture::new();
    for _ in 0..10 {
        assert_eq!(f.group.generation(), 0);
        f.join(dynamic());
        f.advance(REBALANCE_MS / 10);
    }
    assert_eq!(f.summary(), (CompletingRebalance, 1, 10));
    assert_eq!((f.join_reply(1).members.len(), f.join_reply(2).members.len()), (10, 0));
}

#[test]
fn the_common_protocol_with_most_votes_wins() {
    let preferences: [&[&str]; 3] = [&["a", "a", "b"], &["c", "b", "a"], &["c", "b", "a"]];
    let (f, _) = Fixture::stable(preferences.map(|names| Join { protocols: protocols(names, "orders"), ..dynamic() }));
    assert_eq!(f.group.describe().protocol_data, "b");
}

#[test]
fn a_refused_join_does_not_disturb_the_group() {
    let (mut f, _) = Fixture::stable([dynamic()]);
    let too_large = vec![("range".into(), vec![0; GROUP_BYTES_MAX].into())];
    for (join, code) in [
        (Join { session_timeout_ms: 5_999, ..dynamic() }, ErrorCode::INVALID_SESSION_TIMEOUT),
        (Join { session_timeout_ms: i32::MAX, ..dynamic() }, ErrorCode::INVALID_SESSION_TIMEOUT),
        (Join { protocol_type: "connect".into(), ..dynamic() }, ErrorCode::INCONSISTENT_GROUP_PROTOCOL),
        (Join { protocols: protocols(&["sticky"], "orders"), ..dynamic() }, ErrorCode::INCONSISTENT_GROUP_PROTOCOL),
        (Join { protocols: Vec::new(), ..dynamic() }, ErrorCode::INCONSISTENT_GROUP_PROTOCOL),
        (Join { protocols: too_large, ..dynamic() }, ErrorCode::INVALID_COMMIT_OFFSET_SIZE),
    ] {
        assert_eq!(f.join_at_once(join).error_code, code);
        assert_eq!(f.summary(), (Stable, 1, 1));
    }
}

#[test]
fn a_rejoin_rebalances_only_for_the_leader_or_for_new_metadata() {
    for (index, topic, state) in
        [(1, "orders", Stable), (1, "bills", PreparingRebalance), (0, "orders", PreparingRebalance)]
    {
        let (mut f, members) = Fixture::stable([dynamic(), dynamic()]);
        f.join(Join { protocols: protocols(&["range"], topic), ..join_of(&members[index]) });
        assert_eq!(f.summary(), (state, 1, 2));
    }
}

#[test]
fn followers_wait_for_the_leader_beyond_their_session_timeout() {
    let (mut f, members) = Fixture::completing([long_session(dynamic()), dynamic(), dynamic()]);
    let (assigned, left_out) = (f.sync(&members[1], &[]), f.sync(&members[2], &[]));
    f.advance(SESSION_MS);
    f.sync(&members[0], &[members[1].clone(), member("unknown")]);
    assert_eq!(f.assignment(assigned), members[1].member_id.as_bytes());
    assert_eq!(f.assignment(left_out), b"");
}

#[test]
fn a_leader_or_follower_that_never_syncs_is_removed() {
    for index in [0, 1] {
        let (mut f, members) = Fixture::completing([dynamic(), dynamic()].map(long_session));
        f.sync(&members[index], &[]);
        f.advance(REBALANCE_MS);
        assert_eq!(f.heartbeat(&members[index]), ErrorCode::REBALANCE_IN_PROGRESS);
        assert_eq!(f.heartbeat(&members[1 - index]), ErrorCode::UNKNOWN_MEMBER_ID);
    }
}

#[test]
fn a_sync_with_another_protocol_or_oversized_assignments_is_refused() {
    let (mut f, [leader, follower]) = Fixture::completing([dynamic(), dynamic()]);
    let waiting = f.sync(&follower, &[]);
    let request = SyncRequest { member: leader, ..Default::default() };
    let token = f.send_sync(SyncRequest { protocol_name: Some("sticky".into()), ..request.clone() });
    assert_eq!((f.code(token), f.code(waiting)), (Some(ErrorCode::INCONSISTENT_GROUP_PROTOCOL), None));
    let assignments = vec![(follower.member_id, vec![0; GROUP_BYTES_MAX].into())];
    let token = f.send_sync(SyncRequest { assignments, ..request });
    assert_eq!(f.code(token), Some(ErrorCode::INVALID_COMMIT_OFFSET_SIZE));
    assert_eq!(f.code(waiting), Some(ErrorCode::REBALANCE_IN_PROGRESS));
}

#[test]
fn the_rebalance_timeout_drops_dynamic_members_and_keeps_static_ones() {
    let (mut f, [_, dropped]) = Fixture::stable([instance("a"), dynamic()].map(long_session));
    let token = f.join(dynamic());
    f.advance(REBALANCE_MS);
    let response = f.join_reply(token);
    assert_eq!((response.leader, response.members.len()), (response.member_id, 2));
    assert_eq!(f.heartbeat(&dropped), ErrorCode::UNKNOWN_MEMBER_ID);
}

#[test]
fn a_missing_rebalance_timeout_is_the_session_timeout_up_to_half_an_hour() {
    let (mut f, _) = Fixture::stable([Join { rebalance_timeout_ms: -1, ..long_session(dynamic()) }]);
    let newcomer = f.join(dynamic());
    f.advance(5 * 60_000);
    assert_eq!(f.code(newcomer), Some(ErrorCode::UNKNOWN_MEMBER_ID), "a new member waits for five minutes");
    assert_eq!(f.group.due_ms(), Some(f.now_ms + 25 * 60_000));
}

#[test]
fn a_restarted_static_leader_keeps_its_assignment_and_fences_the_old_process() {
    for (version, can_skip) in [(5, false), (9, true)] {
        let mut first = instance("a");
        first.protocols[0].1 = [&first.protocols[0].1[..], b"owned partitions"].concat().into();
        let (mut f, [old, _]) = Fixture::stable([first, dynamic()]);
        let response = f.join_at_once(Join { version, ..instance("a") });
        assert_eq!((response.skip_assignment, response.leader == response.member_id), (can_skip, can_skip));
        let token = f.sync(&member(&response.member_id), &[]);
        assert_eq!(f.assignment(token), old.member_id.as_bytes());
        assert_eq!(f.heartbeat(&old), ErrorCode::FENCED_INSTANCE_ID);
        assert_eq!(f.summary(), (Stable, 1, 2));
    }
}

#[test]
fn a_static_restart_rebalances_with_new_topics_or_before_the_assignment() {
    let (mut f, _) = Fixture::stable([dynamic(), instance("a")]);
    f.join(Join { protocols: protocols(&["range"], "bills"), ..instance("a") });
    assert_eq!(f.summary(), (PreparingRebalance, 1, 2));

    let (mut f, [_, old]) = Fixture::completing([dynamic(), instance("a")]);
    let token = f.sync(&old, &[]);
    f.join(instance("a"));
    assert_eq!((f.code(token), f.group.state()), (Some(ErrorCode::FENCED_INSTANCE_ID), PreparingRebalance));
}

#[test]
fn an_admin_removes_a_static_member_by_its_instance_id() {
    let (mut f, _) = Fixture::stable([instance("a")]);
    assert_eq!(f.group.leave(&instance("b").member, f.now_ms), ErrorCode::UNKNOWN_MEMBER_ID);
    assert_eq!(f.group.leave(&instance("a").member, f.now_ms), ErrorCode::NONE);
    assert_eq!((f.summary(), f.group.protocol_type()), ((Empty, 2, 0), "consumer"));
}

#[test]
fn a_commit_needs_an_assigned_generation_or_an_empty_group() {
    assert_eq!(Fixture::new().group.check_commit(&member(""), -1, 0), Ok(()));
    let (mut f, [leader]) = Fixture::completing([dynamic()]);
    assert_eq!(f.group.check_commit(&leader, 1, f.now_ms), Err(ErrorCode::REBALANCE_IN_PROGRESS));
    f.sync(&leader, &[]);
    f.join(dynamic());
    assert_eq!(f.group.check_commit(&leader, 1, f.now_ms), Ok(()));
    assert_eq!(f.group.check_commit(&leader, 0, f.now_ms), Err(ErrorCode::ILLEGAL_GENERATION));
    assert_eq!(f.group.check_commit(&member(""), -1, f.now_ms), Err(ErrorCode::UNKNOWN_MEMBER_ID));
}

#[test]
fn a_commit_in_a_transaction_names_no_member_or_one_of_the_current_generation() {
    let (mut f, [leader]) = Fixture::completing([dynamic()]);
    let mut check = |member: &MemberRef, generation| f.group.check_transactional_commit(member, generation, f.now_ms);
    assert_eq!([check(&leader, 1), check(&MemberRef::default(), -1)], [Ok(()); 2]);
    assert_eq!(check(&leader, 0), Err(ErrorCode::ILLEGAL_GENERATION));
    assert_eq!(check(&member("gone"), 1), Err(ErrorCode::UNKNOWN_MEMBER_ID));
}

#[test]
fn a_cancelled_join_keeps_only_a_member_that_can_return() {
    let (mut f, [leader, _]) = Fixture::stable([dynamic(), long_session(dynamic())]);
    for join in [join_of(&leader), dynamic()] {
        let token = f.join(join);
        f.group.cancel(token, f.now_ms);
        assert_eq!((f.code(token), f.group.members()), (Some(ErrorCode::COORDINATOR_NOT_AVAILABLE), 2));
    }
    f.advance(SESSION_MS);
    assert_eq!(f.heartbeat(&leader), ErrorCode::UNKNOWN_MEMBER_ID);
}

#[test]
fn unreadable_metadata_subscribes_to_every_topic() {
    let unreadable = Join { protocols: vec![("range".into(), Bytes::new())], ..dynamic() };
    let connector = Join { protocol_type: "connect".into(), ..dynamic() };
    for (join, has_all) in [(dynamic(), false), (unreadable, true), (connector, true)] {
        let (f, _) = Fixture::stable([join]);
        assert_eq!(f.group.subscribed_topics(), (!has_all).then(|| ["orders"].into()));
    }
}

#[test]
fn a_full_group_rebalances_and_admits_nobody_else() {
    let mut f = Fixture::new();
    let tokens: Vec<_> = (0..MEMBERS_MAX).map(|_| f.join(dynamic())).collect();
    assert_eq!(f.join_at_once(dynamic()).error_code, ErrorCode::GROUP_MAX_SIZE_REACHED);
    f.advance(2 * DELAY_MS);
    let members: Vec<_> = tokens.into_iter().map(|token| member(&f.join_reply(token).member_id)).collect();
    f.sync(&members[0], &members);
    for member in &members {
        f.join(join_of(member));
    }
    for member in members.iter().rev() {
        f.sync(member, &[]);
    }
    assert_eq!(f.summary(), (Stable, 2, MEMBERS_MAX));
}

#[test]
fn after_a_restart_each_member_has_its_whole_session_to_come_back() {
    let (mut f, [leader, follower]) = Fixture::stable([dynamic(), instance("a")]);
    let before = f.group.describe();
    f.restart();
    f.advance(SESSION_MS - 1);
    assert_eq!((f.heartbeat(&leader), f.group.describe()), (ErrorCode::NONE, before));
    assert_eq!(f.group.check_commit(&MemberRef::default(), -1, f.now_ms), Err(ErrorCode::UNKNOWN_MEMBER_ID));
    f.advance(1);
    assert_eq!(f.heartbeat(&leader), ErrorCode::REBALANCE_IN_PROGRESS);
    assert_eq!(f.heartbeat(&follower), ErrorCode::UNKNOWN_MEMBER_ID);
}

#[test]
fn a_rebalance_that_a_restart_interrupts_starts_over_in_the_next_generation() {
    let (mut f, [leader]) = Fixture::completing([dynamic()]);
    f.restart();
    let sync = f.sync(&leader, &[]);
    assert_eq!(f.code(sync), Some(ErrorCode::REBALANCE_IN_PROGRESS));
    assert_eq!(f.join_at_once(join_of(&leader)).generation_id, 2);
}

#[test]
fn a_snapshot_leaves_out_a_member_that_does_not_know_its_id() {
    let (mut f, _) = Fixture::stable([dynamic()]);
    f.join(dynamic());
    f.restart();
    assert_eq!(f.summary(), (PreparingRebalance, 1, 1));
}

#[test]
fn a_snapshot_that_is_cut_short_or_in_another_format_is_refused() {
    let snapshot = Fixture::stable([dynamic(), instance("a")]).0.group.snapshot();
    let is_refused = |bytes: &[u8]| Group::<u32>::restore(CONFIG, bytes, 0).is_none();
    assert!((0..snapshot.len()).all(|end| is_refused(&snapshot[..end])));
    assert!(is_refused(&[&[2], &snapshot[1..]].concat()) && is_refused(&[&snapshot[..], &[0]].concat()));
}
