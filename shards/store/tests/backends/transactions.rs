//! Tests of Kafka's transactions where only PostgreSQL has something to get wrong: fences, locks, other brokers, lost
//! connections and the standby.

use std::{collections::BTreeSet, sync::Arc};

use futures_util::future::{join, join3};
use queen_model::{
    kafka::{
        groups::{CommittedOffset, GroupJob, GroupOutcome, GroupWrite},
        transactions::{
            Decision::Commit,
            StagedOffsets, TransactionJob,
            TransactionState::{Ending, Open},
        },
    },
    store::{Admin, Batch, Work},
};
use queen_testing::postgres::Server;

use crate::{
    cluster::{TestDatabase, config_for},
    locks::{Transaction, on_postgres, until_sessions},
    rig::{self, Rig},
    server::{self, rig_on},
    suite::{
        transactions::{committed, end, for_group, named, offset, open, plain, read, row, stage, staged, write, zero},
        visibility::aborts,
    },
};

const WAITS: &str = "wait_event_type = 'Lock'";

fn with_two_brokers(test: impl AsyncFnOnce([&Rig; 2], &TestDatabase) + Send + 'static) {
    let database = TestDatabase::new();
    let inits = [0; 2].map(|_| server::open(config_for(&database)).init);
    rig::run(async move || test(inits.map(|init| rig_on(init.start(), &database)).each_ref(), &database).await);
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_coordinator_with_a_lower_fence_neither_stages_nor_overtakes() {
    Rig::on_postgres(async |rig| {
        let partition = rig.partition("q").await;
        open(rig, &["a"]).await;
        for (fence, outcome) in [(2, GroupOutcome::Staged(true)), (1, GroupOutcome::Fenced(2))] {
            let offsets = vec![offset(&partition, fence)];
            let job = StagedOffsets { fence: Some(fence.cast_signed()), ..staged("a", "g", offsets) };
            assert_eq!(for_group(rig, GroupJob::Stage(job)).await, outcome);
        }
        let late = GroupWrite { fence: Some(1), ..plain(vec![offset(&partition, 9)]) };
        assert_eq!(for_group(rig, GroupJob::Write(late)).await, GroupOutcome::Fenced(2));
        end(rig, &[("a", 1, Commit)]).await;
        assert_eq!(committed(rig).await.1, Some(CommittedOffset::bare(2)));
    });
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_decision_waits_for_offsets_and_offsets_for_a_decision() {
    on_postgres(async |rig, database| {
        let partition = rig.partition("q").await;
        open(rig, &["a", "b"]).await;
        stage(rig, "a", vec![offset(&partition, 1)]).await;
        let blocker = Transaction::begin(rig, database, "SELECT FROM queen.kafka_staged_offset FOR UPDATE").await;
        join(stage(rig, "a", vec![offset(&partition, 2)]), async {
            until_sessions(rig, 1, WAITS).await;
            join(write(rig, vec![row("a", Some(1), 2, Ending(Commit))]), async {
                until_sessions(rig, 2, WAITS).await;
                blocker.commit();
            })
            .await;
            end(rig, &[("a", 1, Commit)]).await;
        })
        .await;
        assert_eq!(committed(rig).await.1, Some(CommittedOffset::bare(2)));

        let decision = Transaction::begin(rig, database, "UPDATE queen.kafka_transaction SET state = 'aborting'").await;
        let late = for_group(rig, GroupJob::Stage(staged("b", "g", vec![offset(&partition, 3)])));
        let (outcome, ()) = join(late, async {
            until_sessions(rig, 1, WAITS).await;
            decision.commit();
        })
        .await;
        assert_eq!(outcome, GroupOutcome::Staged(false));
    });
}

/// All three have read before any of them writes.
#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn two_finishers_and_a_coordinator_lose_none_of_each_others_offsets() {
    with_two_brokers(async |[one, other], database| {
        let partition = one.partition("q").await;
        open(one, &["a", "b"]).await;
        stage(one, "a", vec![offset(&partition, 1), zero(&partition, 1)]).await;
        stage(one, "b", vec![offset(&partition, 2), zero(&partition, 3)]).await;
        let blocker = Transaction::begin(one, database, "SELECT FROM queen.kafka_group FOR UPDATE").await;
        let commit = for_group(one, GroupJob::Write(plain(vec![offset(&partition, 9), zero(&partition, 5)])));
        join(join3(end(one, &[("a", 1, Commit)]), end(other, &[("b", 1, Commit)]), commit), async {
            until_sessions(one, 3, WAITS).await;
            blocker.commit();
        })
        .await;
        assert_eq!(committed(one).await, ("1-1,3-3,5-5".into(), Some(CommittedOffset::bare(9))));
        assert_eq!(one.count("SELECT count(*) FROM @kafka_staged_offset"), 0);
    });
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn of_two_brokers_exactly_one_writes_each_row() {
    with_two_brokers(async |[one, other], database| {
        let names: BTreeSet<_> = (0..50).map(|number: u32| number.to_string()).collect();
        let mut expect = vec![None; names.len()];
        for round in 0..20 {
            let writes =
                |version| names.iter().zip(&expect).map(|(name, &old)| row(name, old, version, Open)).collect();
            let (first, second) = join(write(one, writes(2 * round)), write(other, writes(2 * round + 1))).await;
            assert!(first.iter().zip(&second).all(|(first, second)| first != second), "{first:?} {second:?}");
            expect = second.into_iter().map(|has_won| Some(2 * round + i64::from(has_won))).collect();
        }
        assert!(!database.server_log().contains("deadlock detected"));
    });
}

/// The standby never answers. So each commit is visible but unanswered when its connection is cut.
#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn what_the_standby_lacks_is_not_read_and_commits_that_are_sent_again_find_themselves() {
    const STALLED: &str = "wait_event = 'SyncRep' AND application_name";
    let server = Server::start();
    let database = TestDatabase { url: server.url().into(), name: "postgres".into(), dir: "/nonexistent".into() };
    let init = server::open(config_for(&database)).init;
    rig::run(async move || {
        let rig = &rig_on(init.start(), &database);
        let partition = rig.partition("q").await;
        open(rig, &["a", "b"]).await;
        let set_standby = |name| {
            rig.sql(&format!("ALTER SYSTEM SET synchronous_standby_names = '{name}'; SELECT pg_reload_conf()"));
        };
        set_standby("absent");
        until_sessions(rig, 1, &format!("{STALLED} = 'queen watch'")).await;
        let markers = Batch { appends: vec![aborts(&partition, 0, 3)], ..Batch::default() };
        let markers = rig.start(Work::Commit(markers));
        let (written, ()) = join(write(rig, vec![row("a", Some(1), 2, Ending(Commit))]), async {
            let commits = format!("{STALLED} IN ('queen change', 'queen commit')");
            until_sessions(rig, 2, &commits).await;
            rig.sql(&format!("SELECT pg_terminate_backend(pid, 9000) FROM pg_stat_activity WHERE {commits}"));
            until_sessions(rig, 2, &commits).await;
            assert!(read(rig, vec![named("b")]).await[0].is_some(), "its write was confirmed");
            let job = Admin::KafkaTransactions(Arc::new(TransactionJob::Read(vec![named("a")])));
            let unconfirmed = rig.start(Work::Admin(job));
            until_sessions(rig, 2, &format!("{STALLED} = 'queen watch'")).await;
            set_standby("");
            assert!(rig.outcome(unconfirmed).await.is_ok());
        })
        .await;
        assert!(written == [true] && rig.appended(markers).await.is_some());
        assert_eq!(rig.count("SELECT count(*) FROM @aborted_range"), 3);
    });
    server.stop();
}
