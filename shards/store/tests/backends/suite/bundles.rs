//! Bundles: several kinds of rows that are written together or not at all, and keys.

use std::sync::Arc;

use queen_model::{
    bundle::{Bundle, BundlePart, BundleWritten, Bundled, KeyChange, KeyExpectation, KeyExpiry, KeyWrite},
    id::Uuid,
    key::{KeyName, KeyRange, KeyRow},
    row::DeadLetter,
    store::{Admin, AdminOutcome, Batch, CursorWrite, Done, Load, Loaded, Work},
};

use crate::rig::{Rig, TENANT, append, cursor, id};

type Outcome = Result<BundleWritten, BundlePart>;

async fn write(rig: &Rig, bundles: Vec<Bundle>) -> Vec<Outcome> {
    match rig.run(Work::Bundles(bundles)).await {
        Ok(Done::Bundled(Bundled { now_us, outcomes })) => {
            assert!(now_us > 1_700_000_000_000_000);
            outcomes
        }
        other => panic!("not written: {other:?}"),
    }
}

fn name(key: &str) -> KeyName {
    KeyName { namespace: "n".into(), key: key.into() }
}

fn change(key: &str, expect: KeyExpectation, change: KeyChange) -> KeyWrite {
    KeyWrite { tenant: TENANT, name: name(key), expect, change }
}

fn put(key: &str, value: &str, expiry: KeyExpiry) -> KeyWrite {
    change(key, KeyExpectation::Any, KeyChange::Put { value: value.as_bytes().into(), expiry })
}

fn keys(keys: Vec<KeyWrite>) -> Bundle {
    Bundle { keys, ..Bundle::default() }
}

async fn write_key(rig: &Rig, key: KeyWrite) -> Result<u64, BundlePart> {
    write(rig, vec![keys(vec![key])]).await.remove(0).map(|written| written.versions[0])
}

async fn read(rig: &Rig, key: &str) -> Option<KeyRow> {
    match rig.load(Load::Keys(vec![(TENANT, name(key)), (TENANT, name("never written"))])).await {
        Loaded::Keys(mut rows) => {
            assert_eq!(rows.len(), 2);
            assert_eq!(rows.pop(), Some(None));
            rows.remove(0)
        }
        other => panic!("{other:?}"),
    }
}

async fn page(rig: &Rig, prefix: &str, after: Option<&str>, limit: u32, max_bytes: u32) -> (Vec<String>, bool) {
    let (prefix, after) = (prefix.into(), after.map(Arc::from));
    let range = KeyRange { namespace: "n".into(), prefix, after, limit, keys_only: false };
    match rig.load(Load::KeyPage { tenant: TENANT, range, max_bytes }).await {
        Loaded::KeyPage { rows, truncated } => (rows.iter().map(|row| row.key.to_string()).collect(), truncated),
        other => panic!("{other:?}"),
    }
}

pub async fn a_bundle_is_written_whole_or_not_at_all(rig: &Rig) {
    let (one, two) = (rig.partition("one").await, rig.partition("two").await);
    rig.commit(Batch { cursors: vec![cursor(&one, "g", 0)], ..Batch::default() }).await;
    let moved = |expect, version, next| CursorWrite { expect, version, ..cursor(&one, "g", next) };
    let bundle = |base, expect, version| Bundle {
        appends: vec![append(&one, base, base + 2), append(&two, 0, 1)],
        cursors: vec![moved(expect, version, base + 1), cursor(&two, "new", 1)],
        keys: vec![put("k", &base.to_string(), KeyExpiry::Never)],
        ..Bundle::default()
    };
    // Each has one part that does not fit, and an innocent neighbour.
    let stale_cursor = bundle(0, Some(77), 2);
    let stale_append = bundle(5, Some(1), 2);
    let mut stale_key = bundle(0, Some(1), 2);
    stale_key.keys[0].expect = KeyExpectation::Version(3);
    for (misfit, part) in
        [(stale_cursor, BundlePart::Cursor(0)), (stale_append, BundlePart::Append(0)), (stale_key, BundlePart::Key(0))]
    {
        let outcomes = write(rig, vec![misfit, keys(vec![put("other", "1", KeyExpiry::Never)])]).await;
        assert_eq!(outcomes[0], Err(part));
        assert!(outcomes[1].is_ok(), "{outcomes:?}");
        for partition in [&one, &two] {
            assert_eq!(rig.partition_now(partition.id).await.map(|row| row.next), Some(0));
        }
        assert_eq!(rig.cursor_now(one.id, "g").await.map(|row| row.version), Some(1));
        assert_eq!(rig.cursor_now(two.id, "new").await, None);
        assert_eq!(read(rig, "k").await, None);
    }
    let outcomes = write(rig, vec![keys(vec![put("other", "2", KeyExpiry::Never)]), bundle(0, Some(1), 2)]).await;
    let Ok(written) = &outcomes[1] else { panic!("{outcomes:?}") };
    assert_eq!((written.stamps.len(), written.versions.len()), (2, 1));
    assert_eq!(rig.partition_now(one.id).await.map(|row| (row.next, row.stamp_us)), Some((2, written.stamps[0])));
    assert_eq!(rig.cursor_now(one.id, "g").await.map(|row| (row.version, row.next)), Some((2, 1)));
    assert!(rig.cursor_now(two.id, "new").await.is_some());
    assert_eq!(read(rig, "k").await.map(|row| row.version), Some(written.versions[0]));
    assert!(rig.append(&one, 2, 3).await.is_some(), "the log goes on");
}

pub async fn versions_of_a_key_rise_also_over_its_deletion(rig: &Rig) {
    let mut last = 0;
    for round in 0..4 {
        let version = write_key(rig, put("k", "{ \"a\" : 1.50 }", KeyExpiry::Never)).await.expect("written");
        assert!(version > last, "{round}: {version} {last}");
        last = version;
        let row = read(rig, "k").await.expect("it exists");
        assert_eq!((&*row.value, row.version, row.expires_us), (&b"{ \"a\" : 1.50 }"[..], version, None));
        if round % 2 == 1 {
            let delete = change("k", KeyExpectation::Version(version), KeyChange::Delete);
            assert_eq!(write_key(rig, delete).await, Ok(0));
            assert_eq!(read(rig, "k").await, None);
        }
    }
}

pub async fn a_key_that_is_not_as_expected_stays(rig: &Rig) {
    use KeyExpectation::{Absent, Any, Version};
    let write = async |expect, what| write_key(rig, change("k", expect, what)).await;
    let value = || KeyChange::Put { value: Arc::from(*b"1"), expiry: KeyExpiry::Never };
    let misfit = Err(BundlePart::Key(0));
    assert_eq!(write(Version(1), value()).await, misfit, "an expected version never creates");
    assert_eq!(write(Absent, KeyChange::Keep).await, Ok(0));
    let version = write(Absent, value()).await.expect("it did not exist");
    assert_eq!(write(Absent, value()).await, misfit);
    assert_eq!(write(Absent, KeyChange::Keep).await, misfit);
    assert_eq!(write(Version(version + 1), KeyChange::Delete).await, misfit);
    assert_eq!(write(Version(version), KeyChange::Keep).await, Ok(0));
    assert_eq!(read(rig, "k").await.map(|row| row.version), Some(version), "a check changes nothing");
    assert!(write(Version(version), value()).await.expect("as expected") > version);
    assert!(write(Any, value()).await.is_ok());
}

pub async fn an_expired_key_does_not_exist_and_is_removed(rig: &Rig) {
    let expired = write_key(rig, put("k", "1", KeyExpiry::After(-1))).await.expect("written");
    write_key(rig, put("kept", "1", KeyExpiry::After(60_000_000))).await.expect("written");
    assert_eq!(read(rig, "k").await, None);
    assert!(read(rig, "kept").await.and_then(|row| row.expires_us).is_some());
    assert_eq!(page(rig, "k", None, 9, 1000).await, (vec!["kept".into()], false));
    let check = change("k", KeyExpectation::Version(expired), KeyChange::Keep);
    assert_eq!(write_key(rig, check).await, Err(BundlePart::Key(0)));
    assert_eq!(rig.admin(Admin::Prune { limit: 1 }).await, AdminOutcome::Pruned { more: true });
    assert_eq!(rig.admin(Admin::Prune { limit: 1 }).await, AdminOutcome::Pruned { more: false });
    assert_eq!(rig.count("SELECT count(*) FROM @key_value"), 1);
}

pub async fn keys_are_listed_in_byte_order_by_page(rig: &Rig) {
    let all = ["10", "9", "B", "Z", "_", "a", "a%", "a_b", "é"];
    write(rig, vec![keys(all.iter().rev().map(|key| put(key, "\"12345678\"", KeyExpiry::Never)).collect())]).await;
    // More versions of a key change nothing.
    write_key(rig, put("a%", "\"12345678\"", KeyExpiry::Never)).await.expect("written");
    let mut seen = Vec::new();
    for prefix in ["1", "9", "B", "Z", "_", "a", "é"] {
        let (mut keys, truncated) = page(rig, prefix, None, 100, 1000).await;
        assert!(!truncated);
        seen.append(&mut keys);
    }
    assert_eq!(seen, all);
    assert_eq!(page(rig, "a", None, 2, 1000).await, (vec!["a".into(), "a%".into()], true));
    assert_eq!(page(rig, "a", Some("a%"), 2, 1000).await, (vec!["a_b".into()], false));
    assert_eq!(page(rig, "a", None, 9, 20).await, (vec!["a".into(), "a%".into()], true), "the size is limited");
    assert_eq!(page(rig, "a", None, 9, 1).await, (vec!["a".into()], true), "the first one always comes");
    assert_eq!(page(rig, "b", None, 9, 1000).await, (Vec::new(), false));
}

pub async fn a_receipt_is_accepted_once(rig: &Rig) {
    let receipt = id();
    let bundle = |key| Bundle { receipts: vec![(TENANT, receipt)], ..keys(vec![put(key, "1", KeyExpiry::Never)]) };
    assert_eq!(rig.load(Load::Receipt(TENANT, receipt)).await, Loaded::Receipt(false));
    assert!(write(rig, vec![bundle("k")]).await[0].is_ok());
    assert_eq!(rig.load(Load::Receipt(TENANT, receipt)).await, Loaded::Receipt(true));
    assert_eq!(write(rig, vec![bundle("again")]).await, [Err(BundlePart::Receipt(0))]);
    assert_eq!(read(rig, "again").await, None);
}

pub async fn a_dead_letter_is_removed_once(rig: &Rig) {
    let partition = rig.partition("q").await;
    let letter = |id: Uuid| DeadLetter {
        id,
        partition: partition.id,
        offset: 0,
        group: "g".into(),
        transaction_id: "t".into(),
        error: "e".into(),
        retries: 3,
        record: vec![0; 3],
        encrypted_in: None,
    };
    let (one, two) = (id(), id());
    let cursors = vec![cursor(&partition, "g", 0)];
    let buried = Bundle { cursors, dead: vec![(0, letter(one)), (0, letter(two))], ..Bundle::default() };
    assert!(write(rig, vec![buried]).await[0].is_ok());
    assert_eq!(rig.count("SELECT count(*) FROM @dead_letter"), 2);
    let back = |letters: &[Uuid], base| Bundle {
        appends: vec![append(&partition, base, base + 1)],
        letters: letters.to_vec(),
        ..Bundle::default()
    };
    assert!(write(rig, vec![back(&[one], 0)]).await[0].is_ok());
    assert_eq!(write(rig, vec![back(&[two, one], 1)]).await, [Err(BundlePart::Letter(1))]);
    assert_eq!(rig.count("SELECT count(*) FROM @dead_letter"), 1);
    assert_eq!(rig.partition_now(partition.id).await.map(|row| row.next), Some(1));
}
