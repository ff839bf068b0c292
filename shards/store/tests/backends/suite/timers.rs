//! Timers: their writes in bundles, their order, their counts, and the deletion of their queue.

use queen_ids::TenantId;
use queen_model::{
    bundle::{Bundle, BundlePart, Bundled, KeyChange, KeyExpectation, KeyExpiry, KeyWrite},
    key::KeyName,
    store::{Admin, AdminOutcome, Done, Load, Loaded, Work},
    timer::{
        DELETION_STEP, LOAD_BYTES, PendingTimers, TimerChange, TimerLoad, TimerMessage, TimerName, TimerRow,
        TimerWrite, TimersFound, first_due_us,
    },
};

use crate::rig::{Rig, TENANT, append};

pub const HOUR_US: i64 = 3_600_000_000;

pub fn name(queue: &str, key: &str) -> TimerName {
    TimerName { queue: queue.into(), key: key.into() }
}

fn message(partition: &str, payload: &[u8]) -> TimerMessage {
    let (transaction_id, sub) = ("t\0é".into(), Some("me".into()));
    TimerMessage { partition: partition.into(), transaction_id, sub, payload: payload.into() }
}

fn schedule_message(name: TimerName, delay_us: i64, message: TimerMessage) -> TimerWrite {
    let change = TimerChange::Schedule {
        delay_us,
        bytes: message.bytes(),
        message,
        broker: 7,
        encrypted_in: None,
        follows_ack: false,
    };
    TimerWrite { tenant: TENANT, name, expect: None, change }
}

pub fn schedule(name: TimerName, partition: &str, delay_us: i64) -> TimerWrite {
    schedule_message(name, delay_us, message(partition, b"1"))
}

pub fn change(name: TimerName, number: u64, change: TimerChange) -> TimerWrite {
    TimerWrite { tenant: TENANT, name, expect: Some(number), change }
}

pub fn timers(timers: Vec<TimerWrite>) -> Bundle {
    Bundle { timers, ..Bundle::default() }
}

async fn commit(rig: &Rig, bundles: Vec<Bundle>) -> Bundled {
    match rig.run(Work::Bundles(bundles)).await {
        Ok(Done::Bundled(bundled)) => bundled,
        other => panic!("not written: {other:?}"),
    }
}

async fn write(rig: &Rig, writes: Vec<TimerWrite>) -> Result<Vec<u64>, BundlePart> {
    commit(rig, vec![timers(writes)]).await.outcomes.remove(0).map(|written| written.numbers)
}

async fn load(rig: &Rig, load: TimerLoad) -> TimersFound {
    match rig.load(Load::Timers(load)).await {
        Loaded::Timers(found) => found,
        other => panic!("{other:?}"),
    }
}

async fn peek(rig: &Rig, key: &str) -> Option<TimerRow> {
    load(rig, TimerLoad::Peek(TENANT, name("q", key))).await.rows.pop()
}

async fn pending(rig: &Rig) -> PendingTimers {
    load(rig, TimerLoad::Named(TENANT, Vec::new())).await.pending.expect("it is counted")
}

/// Waits until the timers with a delay of 0 are due, and reads them.
async fn due(rig: &Rig, limit: u32) -> TimersFound {
    let start_us =
        load(rig, TimerLoad::Due { limit: 1, upcoming: 1, counts: false, except: Vec::new(), from_tenant: None })
            .await
            .now_us;
    loop {
        let found =
            load(rig, TimerLoad::Due { limit, upcoming: 2, counts: true, except: Vec::new(), from_tenant: None }).await;
        if found.now_us > start_us + 1000 {
            return found;
        }
    }
}

fn keys(found: &TimersFound) -> Vec<&str> {
    found.rows.iter().map(|row| &*row.name.key).collect()
}

pub async fn a_timer_is_replaced_and_removed_only_at_its_number(rig: &Rig) {
    let Bundled { now_us, mut outcomes } =
        commit(rig, vec![timers(vec![schedule(name("q", "a"), "p", HOUR_US)])]).await;
    let first = outcomes.remove(0).expect("written").numbers[0];
    let row = peek(rig, "a").await.expect("it is pending");
    assert_eq!((row.number, row.deliver_us, row.created_us), (first, now_us + HOUR_US, now_us));
    assert_eq!((row.due.at_us, row.due.broker, row.is_encrypted), (first_due_us(now_us, HOUR_US), 7, false));
    assert_eq!(row.message, message("p", b"1"));
    assert!(load(rig, TimerLoad::Peek(TenantId([9; 16]), name("q", "a"))).await.rows.is_empty());

    let again = schedule_message(name("q", "a"), 2 * HOUR_US, message("other", b"123"));
    assert_eq!(write(rig, vec![again.clone()]).await, Err(BundlePart::Timer(0)));
    let second = write(rig, vec![TimerWrite { expect: Some(first), ..again }]).await.expect("written")[0];
    let row = peek(rig, "a").await.expect("it is pending");
    assert!(second > first && (row.number, row.created_us) == (second, now_us));
    assert_eq!(pending(rig).await, PendingTimers { count: 1, bytes: row.message.bytes() });

    let remove = |number| vec![change(name("q", "a"), number, TimerChange::Remove)];
    assert_eq!(write(rig, remove(first)).await, Err(BundlePart::Timer(0)));
    assert_eq!(write(rig, remove(second)).await, Ok(Vec::new()));
    assert_eq!((peek(rig, "a").await, pending(rig).await), (None, PendingTimers::default()));
    assert!(write(rig, vec![schedule(name("q", "a"), "p", 0)]).await.expect("written")[0] > second);
}

pub async fn timers_are_written_with_their_bundle_or_not_at_all(rig: &Rig) {
    let partition = rig.partition("p").await;
    let key = |key: &str, expect| KeyWrite {
        tenant: TENANT,
        name: KeyName { namespace: "n".into(), key: key.into() },
        expect,
        change: KeyChange::Put { value: b"1"[..].into(), expiry: KeyExpiry::Never },
    };
    let later = |key| schedule(name("q", key), "p", HOUR_US);
    let bundles = vec![
        Bundle { keys: vec![key("one", KeyExpectation::Any)], ..timers(vec![later("z"), later("y")]) },
        Bundle { keys: vec![key("two", KeyExpectation::Version(1))], ..timers(vec![later("lost")]) },
        Bundle {
            appends: vec![append(&partition, 0, 1)],
            ..timers(vec![later("too"), change(name("q", "none"), 1, TimerChange::Remove)])
        },
        timers(vec![later("x")]),
    ];
    let outcomes = commit(rig, bundles).await.outcomes;
    let [Ok(first), Err(BundlePart::Key(0)), Err(BundlePart::Timer(1)), Ok(last)] = &outcomes[..] else {
        panic!("{outcomes:?}")
    };
    let numbers = [&first.numbers[..], &last.numbers[..]].concat();
    assert!(numbers.len() == 3 && numbers.is_sorted() && first.versions.len() == 1, "{outcomes:?}");
    for (key, number) in ["z", "y", "x"].into_iter().zip(numbers) {
        assert_eq!(peek(rig, key).await.map(|row| row.number), Some(number));
    }
    assert_eq!(pending(rig).await.count, 3);
    assert_eq!(rig.partition_now(partition.id).await.map(|row| row.next), Some(0));
}

pub async fn no_timer_passes_an_earlier_one_of_its_partition_unless_that_is_postponed(rig: &Rig) {
    let writes = [("other", "r"), ("a", "p"), ("b", "p"), ("c", "p")].map(|(key, to)| schedule(name("q", key), to, 0));
    let numbers = write(rig, writes.into()).await.expect("written");
    let fire = |key, at: usize| change(name("q", key), numbers[at], TimerChange::RemoveInOrder);
    let remove_b = change(name("q", "b"), numbers[2], TimerChange::Remove);
    assert_eq!(write(rig, vec![remove_b.clone(), fire("c", 3)]).await, Err(BundlePart::Timer(1)));
    let postpone = TimerChange::Postpone { for_us: HOUR_US, attempts: 1, error: "no".into() };
    assert!(write(rig, vec![change(name("q", "a"), numbers[1], postpone)]).await.is_ok());
    let row = peek(rig, "a").await.expect("it is pending");
    assert_eq!((row.number, row.attempts, row.last_error.as_deref(), row.due.broker), (numbers[1], 1, Some("no"), 0));
    assert_eq!(write(rig, vec![fire("c", 3)]).await, Err(BundlePart::Timer(0)));
    assert!(write(rig, vec![remove_b, fire("c", 3)]).await.is_ok());
    assert_eq!(keys(&due(rig, 10).await), ["other"]);
}

pub async fn due_timers_come_in_order_up_to_a_number_and_a_size(rig: &Rig) {
    let delays =
        [("c", 0), ("later", 2 * HOUR_US), ("a", -HOUR_US), ("soon", HOUR_US), ("b", 0), ("last", 3 * HOUR_US)];
    write(rig, delays.map(|(key, delay_us)| schedule(name("q", key), "p", delay_us)).into()).await.expect("written");
    let found = due(rig, 3).await;
    assert_eq!((keys(&found), found.more, found.pending.map(|it| it.count)), (vec!["c", "a", "b"], false, Some(6)));
    assert_eq!(&*found.rows[0].message.payload, b"1");
    let hours: Vec<_> = found.upcoming.iter().map(|due| (due.at_us - due.written_us) / HOUR_US).collect();
    assert_eq!(hours, [1, 2]);
    let found = due(rig, 2).await;
    assert_eq!((keys(&found), found.more), (vec!["c", "a"], true));

    let large = |key| schedule_message(name("q", key), 0, message("p", &vec![b'1'; LOAD_BYTES as usize / 2]));
    write(rig, ["x", "y", "z"].map(large).into()).await.expect("written");
    let found = due(rig, 10).await;
    assert_eq!((keys(&found), found.more), (vec!["c", "a", "b", "x", "y"], true));
}

pub async fn timers_are_listed_in_byte_order_by_page(rig: &Rig) {
    let names = [name("q", "é"), name("q", "a/b"), name("q", "B"), name("r", "a"), name("q", "a")];
    write(rig, names.map(|name| schedule(name, "p", HOUR_US)).into()).await.expect("written");
    let page = |after: Option<&str>| TimerLoad::Page {
        tenant: TENANT,
        queue: "q".into(),
        after: after.map(Into::into),
        limit: 2,
    };
    let found = load(rig, page(None)).await;
    assert_eq!((keys(&found), found.more), (vec!["B", "a"], true));
    assert!(found.rows[0].message.payload.is_empty() && !found.rows[0].is_encrypted);
    let found = load(rig, page(Some("a"))).await;
    assert_eq!((keys(&found), found.more), (vec!["a/b", "é"], false));
}

pub async fn deleting_a_queue_removes_its_timers_in_steps(rig: &Rig) {
    let queue = rig.queue("q").await;
    let of_queue = (0..=DELETION_STEP).map(|key| schedule(name("q", &key.to_string()), "p", HOUR_US));
    write(rig, of_queue.chain([schedule(name("never created", "a"), "p", HOUR_US)]).collect()).await.expect("written");
    let delete = |name: &str| Admin::Delete { tenant: TENANT, name: name.into() };
    assert_eq!(rig.admin(delete("q")).await, AdminOutcome::TimersRemoved);
    assert_eq!(rig.admin(delete("q")).await, AdminOutcome::Deleted(Some(queue.id)));
    assert_eq!(pending(rig).await.count, 1);
    assert_eq!(rig.admin(delete("never created")).await, AdminOutcome::Deleted(None));
    assert_eq!(pending(rig).await, PendingTimers::default());
}

pub async fn due_timers_can_be_read_by_tenant(rig: &Rig) {
    for (tenant, key, delay_us) in
        [(4, "a", 0), (2, "b", 0), (3, "later", HOUR_US), (1, "c", 0), (4, "d", 0), (2, "e", 0)]
    {
        let timer = TimerWrite { tenant: TenantId([tenant; 16]), ..schedule(name(key, key), "p", delay_us) };
        write(rig, vec![timer]).await.expect("written");
    }
    assert_eq!(keys(&due(rig, 9).await), ["a", "b", "c", "d", "e"]);
    for (from, expected, more) in [(2, &["b", "e", "a"][..], true), (3, &["a", "d"], false), (5, &[], false)] {
        let from_tenant = Some(TenantId([from; 16]));
        let found =
            load(rig, TimerLoad::Due { limit: 3, upcoming: 1, counts: false, except: Vec::new(), from_tenant }).await;
        assert_eq!((&keys(&found)[..], found.more), (expected, more));
    }
}
