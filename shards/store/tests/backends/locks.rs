//! Tests of the locks that commits take for keys in PostgreSQL, also beside an older broker.

use std::{io::Write as _, process::Child};

use queen_model::{
    bundle::{Bundle, BundlePart, KeyChange, KeyExpectation, KeyExpiry, KeyWrite},
    id::hash_of_id,
    key::KeyName,
    store::{Done, Work},
};

use crate::{
    cluster::{TestDatabase, config_for},
    rig::{self, Rig, TENANT},
    server::{open, psql, rig_on},
};

const ADVISORY_LOCKS: &str = "SELECT count(*) FROM pg_locks
    WHERE locktype = 'advisory' AND classid <> 1366648166
    AND database = (SELECT oid FROM pg_database WHERE datname = current_database())";
const SESSIONS: &str = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database()";

/// A bundle that creates the keys `0` to `count - 1`, if none of them exists.
fn put_if_absent(count: usize) -> Work {
    let key = |number: usize| KeyWrite {
        tenant: TENANT,
        name: KeyName { namespace: "n".into(), key: number.to_string().into() },
        expect: KeyExpectation::Absent,
        change: KeyChange::Put { value: b"1"[..].into(), expiry: KeyExpiry::Never },
    };
    Work::Bundles(vec![Bundle { keys: (0..count).map(key).collect(), ..Bundle::default() }])
}

async fn written(rig: &Rig, job: u64) -> Result<(), BundlePart> {
    let outcome = rig.outcome(job).await;
    let Ok(Done::Bundled(mut bundled)) = outcome else { panic!("{outcome:?}") };
    bundled.outcomes.remove(0).map(drop)
}

/// Waits until this many sessions match a condition.
pub async fn until_sessions(rig: &Rig, count: u64, condition: &str) {
    rig.until_count(&format!("{SESSIONS} AND {condition}"), count).await;
}

/// Another client, in a transaction that stays open.
pub struct Transaction(Child);

impl Transaction {
    pub async fn begin(rig: &Rig, database: &TestDatabase, sql: &str) -> Self {
        let mut transaction = Self(psql(database));
        transaction.send(&format!("BEGIN; {sql}; SELECT 'begun';"));
        until_sessions(rig, 1, "state = 'idle in transaction' AND query LIKE '%begun%'").await;
        transaction
    }

    fn send(&mut self, sql: &str) {
        writeln!(self.0.stdin.as_mut().expect("stdin is piped"), "{sql}").expect("psql reads");
    }

    pub fn commit(mut self) {
        self.send("COMMIT;");
        drop(self.0.stdin.take());
        assert!(self.0.wait().expect("psql ends").success());
    }
}

pub fn on_postgres(test: impl AsyncFnOnce(&Rig, &TestDatabase) + Send + 'static) {
    let database = TestDatabase::new();
    let init = open(config_for(&database)).init;
    rig::run(async move || test(&rig_on(init.start(), &database), &database).await);
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn commits_take_few_locks_and_only_one_of_them_creates_a_key() {
    on_postgres(async |rig, database| {
        // Each connection prepares its statements first.
        for job in [0; 4].map(|_| rig.start(put_if_absent(1))) {
            let _either = written(rig, job).await;
        }
        for counts in [[1280, 1280, 256, 1], [40, 41, 1280, 2]] {
            rig.sql("DELETE FROM @key_value");
            let blocker = Transaction::begin(rig, database, "LOCK TABLE queen.key_value IN SHARE MODE").await;
            let jobs = counts.map(|count| rig.start(put_if_absent(count)));
            until_sessions(rig, 4, "wait_event_type = 'Lock'").await;
            assert!((4..64).contains(&rig.count(ADVISORY_LOCKS)), "{} locks", rig.count(ADVISORY_LOCKS));
            blocker.commit();
            let mut winners = 0;
            for job in jobs {
                winners += u32::from(written(rig, job).await.is_ok());
            }
            assert_eq!(winners, 1);
        }
    });
}

/// The statements are those with which released brokers begin a commit of keys.
#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn commits_of_any_size_wait_for_an_older_broker_that_has_locked_a_key() {
    on_postgres(async |rig, database| {
        let lock = hash_of_id(&[&TENANT.0[..], b"n\0", b"0"].concat()).cast_signed();
        // Housekeeping would remove an old row.
        rig.sql("INSERT INTO @lane (id, now_us) VALUES ('00000000-0000-0000-0000-000000000001', 9e15)");
        let begin = format!(
            "SELECT pg_advisory_xact_lock({lock});
            UPDATE queen.lane SET now_us = now_us + 1 WHERE id = '00000000-0000-0000-0000-000000000001'"
        );
        for count in [1, 1280] {
            rig.sql("DELETE FROM @key_value");
            let mut older = Transaction::begin(rig, database, &begin).await;
            let job = rig.start(put_if_absent(count));
            until_sessions(rig, 1, "wait_event = 'advisory'").await;
            older.send(
                "INSERT INTO queen.key_value (tenant, namespace, key, version, value, updated_us)
                VALUES ('01010101-0101-0101-0101-010101010101', 'n', '0', 1, '1', 1);",
            );
            older.commit();
            assert_eq!(written(rig, job).await, Err(BundlePart::Key(0)));
        }
    });
}
