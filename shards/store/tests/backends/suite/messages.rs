//! Messages as clients list and inspect them.

use queen_contracts::queries::reads::{GetMessage, ListMessages};
use queen_ids::TenantId;
use queen_model::{
    browse::{MessageAddress, MessageDetail, MessageList, MessagePage, MessageStatus},
    id::message_id,
    record::{Record, Records, encode},
    row::{DeadLetter, PartitionRow, QUEUE_MODE},
    segment::Format,
    store::{Append, Batch, Create, Created, CursorWrite, LeaseWrite},
    stored::StoredBody,
};

use crate::rig::{BODY_BYTES, Rig, TENANT, append, body, cursor, id, partition};

/// The payload at an offset. It is large enough for its segment's body to go apart.
fn payload(offset: u64) -> Vec<u8> {
    body(offset, BODY_BYTES).contiguous().into_owned()
}

/// Appends messages with these transaction ids. Returns their timestamp.
pub async fn push(rig: &Rig, partition: &PartitionRow, base: u64, ids: &[Option<&str>]) -> i64 {
    let mut records = Records::default();
    for (offset, id) in (base..).zip(ids) {
        records.push(&Record { id: id.map(str::as_bytes), payload: &payload(offset), ..Record::default() });
    }
    let append = Append {
        hashes: records.hashes.iter().flat_map(|hash| hash.to_le_bytes()).collect(),
        data: StoredBody::plain(Format::Records, vec![records.bytes.into()]),
        ..append(partition, base, base + ids.len() as u64)
    };
    let batch = Batch { appends: vec![append], ..Batch::default() };
    rig.commit(batch).await.stamps[0].expect("stored")
}

async fn page(rig: &Rig, list: MessageList) -> MessagePage {
    rig.query(ListMessages { list }).await
}

pub fn list() -> MessageList {
    MessageList {
        tenant: TENANT,
        queue: None,
        partition: None,
        namespace: None,
        task: None,
        status: None,
        from_us: None,
        to_us: None,
        skip: 0,
        limit: 100,
        clearance: Default::default(),
    }
}

/// The partitions' names and the offsets of a page.
fn places(page: &MessagePage) -> Vec<(&str, u64)> {
    page.rows.iter().map(|row| (&*row.progress.partition.name, row.offset)).collect()
}

pub fn letter(partition: &PartitionRow, offset: u64, transaction_id: &str) -> DeadLetter {
    let mut record = Vec::new();
    encode(&mut record, &Record { payload: b"\"dead\"", ..Record::default() });
    DeadLetter {
        id: id(),
        partition: partition.id,
        offset,
        group: "g".into(),
        transaction_id: transaction_id.into(),
        error: "no".into(),
        retries: 3,
        record,
        encrypted_in: None,
    }
}

pub async fn messages_are_listed_from_the_newest_on(rig: &Rig) {
    let queue = rig.queue("q").await.id;
    let created = rig.create(vec![partition(queue, "a"), partition(queue, "b")]).await;
    let [Created::Partition(a), Created::Partition(b)] = &created[..] else { panic!("{created:?}") };
    push(rig, a, 0, &[None, Some("t")]).await;
    push(rig, b, 0, &[None]).await;
    let last_us = push(rig, a, 2, &[None, None]).await;
    let all = page(rig, list()).await;
    assert_eq!(places(&all), [("a", 3), ("a", 2), ("b", 0), ("a", 1), ("a", 0)]);
    assert!(!all.more);
    let (row, mut record) = (&all.rows[3], Vec::new());
    encode(&mut record, &Record { id: Some(b"t"), payload: &payload(1), ..Record::default() });
    assert_eq!((&row.record, row.base, row.status), (&record, 0, MessageStatus::Pending));
    assert_eq!((&*row.progress.queue.name, row.progress.partition.id), ("q", a.id));
    assert_eq!(all.rows[0].stamp_us, last_us);

    let some = |text: &str| Some(text.into());
    for (filtered, expected) in [
        (MessageList { skip: 1, limit: 2, ..list() }, vec![("a", 2), ("b", 0)]),
        (MessageList { queue: some("q"), partition: some("b"), ..list() }, vec![("b", 0)]),
        (MessageList { namespace: some("ns"), task: some("task"), limit: 1, ..list() }, vec![("a", 3)]),
        (MessageList { from_us: Some(last_us), ..list() }, vec![("a", 3), ("a", 2)]),
        (MessageList { to_us: Some(1), from_us: Some(0), ..list() }, vec![]),
        (MessageList { queue: some("none"), ..list() }, vec![]),
        (MessageList { task: some("none"), ..list() }, vec![]),
        (MessageList { tenant: TenantId([9; 16]), ..list() }, vec![]),
    ] {
        assert_eq!(places(&page(rig, filtered.clone()).await), expected, "{filtered:?}");
    }
}

/// A lease elsewhere in its partition does not make a row count as leased.
pub async fn only_the_leased_run_is_being_processed(rig: &Rig) {
    let partition = rig.partition("q").await;
    push(rig, &partition, 0, &[None; 6]).await;
    let groups = vec![Create::Group {
        queue: partition.queue,
        group: "late".into(),
        mode: "all".into(),
        from_us: Some(0),
        conflation: false,
    }];
    let lease = LeaseWrite { id: id(), floor_us: 0, for_us: 60_000_000, length_us: Some(60_000_000) };
    let leased = CursorWrite { run_end: 4, lease: Some(lease), ..cursor(&partition, "g", 2) };
    let over = CursorWrite { lease: Some(LeaseWrite { for_us: -1, ..lease }), ..cursor(&partition, QUEUE_MODE, 0) };
    let cursors = vec![CursorWrite { run_end: 6, ..over }, leased];
    let batch = Batch { cursors, dead: vec![(1, letter(&partition, 1, "t"))], ..Batch::default() };
    assert_eq!(rig.commit(batch).await.cursors, [true, true]);
    let with_status = async |status| {
        let page = page(rig, MessageList { status: Some(status), ..list() }).await;
        page.rows.into_iter().map(|row| row.offset).collect::<Vec<_>>()
    };
    assert_eq!(with_status(MessageStatus::Processing).await, [3, 2]);
    assert_eq!(with_status(MessageStatus::Pending).await, [5, 4]);
    assert_eq!(with_status(MessageStatus::Dead).await, [1]);
    assert_eq!(with_status(MessageStatus::Completed).await, [0]);
    rig.create(groups).await;
    assert_eq!(with_status(MessageStatus::Pending).await, [5, 4, 0], "a group that has not popped yet counts, too");
}

pub async fn a_message_is_found_by_either_of_its_ids(rig: &Rig) {
    let partition = rig.partition("q").await;
    let stamp_us = push(rig, &partition, 0, &[Some("t0"), None, Some("t2")]).await;
    push(rig, &partition, 3, &[Some("t3")]).await;
    let cursors = vec![cursor(&partition, "g", 1)];
    let dead = vec![(0, letter(&partition, 2, "t2")), (0, letter(&partition, 9, "gone"))];
    rig.commit(Batch { cursors, dead, ..Batch::default() }).await;
    let find = async |tenant, transaction_id: &str| {
        let address = MessageAddress { tenant, partition: partition.id, transaction_id: transaction_id.into() };
        rig.query(GetMessage { address }).await
    };
    for (id, offset, status, is_dead) in [
        ("t0", 0, MessageStatus::Completed, false),
        (&*message_id(partition.number, 1, stamp_us).to_string(), 1, MessageStatus::Pending, false),
        ("t2", 2, MessageStatus::Dead, true),
        ("t3", 3, MessageStatus::Pending, false),
        // Only its dead letter is left.
        ("gone", 9, MessageStatus::Dead, true),
    ] {
        let MessageDetail { row, letter } = find(TENANT, id).await.unwrap_or_else(|| panic!("{id}"));
        assert_eq!((row.offset, row.status, letter), (offset, status, is_dead.then(|| ("no".to_owned(), 3))), "{id}");
        assert_eq!(row.progress.groups.len(), 1);
    }
    assert_eq!(find(TENANT, "t4").await, None);
    assert_eq!(find(TENANT, &message_id(partition.number, 7, stamp_us).to_string()).await, None);
    assert_eq!(find(TenantId([9; 16]), "t0").await, None);
}
