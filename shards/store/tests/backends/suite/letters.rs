//! Dead letters: lists, selections, and the letters of one message.

use queen_contracts::queries::reads::{CountLetters, GetLetters, ListLetters, SelectLetters};
use queen_ids::TenantId;
use queen_model::{
    browse::MessageAddress,
    letter::{LetterList, LetterPage, LetterPlace, LetterSelection},
    row::{DeadLetter, PartitionRow},
    store::{Batch, Created},
};

use crate::rig::{Rig, TENANT, cursor, id, partition};

/// Writes a dead letter for each of these offsets in one batch, with a new cursor. Their transaction ids are `t` and the
/// offset, and their records have ten bytes.
async fn bury(rig: &Rig, partition: &PartitionRow, group: &str, offsets: &[u64]) {
    let letter = |&offset: &u64| DeadLetter {
        id: id(),
        partition: partition.id,
        offset,
        group: group.into(),
        transaction_id: format!("t{offset}"),
        error: "böse\0".into(),
        retries: 3,
        record: vec![offset as u8; 10],
        encrypted_in: None,
    };
    let dead = offsets.iter().map(|offset| (0, letter(offset))).collect();
    let batch = Batch { cursors: vec![cursor(partition, group, 9)], dead, ..Batch::default() };
    assert_eq!(rig.commit(batch).await.cursors, [true]);
}

/// The partitions' names and the offsets of a page.
fn places(page: &LetterPage) -> Vec<(&str, u64)> {
    page.rows.iter().map(|row| (&*row.partition, row.letter.offset)).collect()
}

/// Two partitions of the queue `q` and one of another queue.
async fn partitions(rig: &Rig) -> [PartitionRow; 3] {
    let queue = rig.queue("q").await.id;
    let creates = vec![partition(queue, "a"), partition(queue, "b")];
    let mut created = rig.create(creates).await.into_iter().map(|created| match created {
        Created::Partition(row) => row,
        other => panic!("{other:?}"),
    });
    [created.next().expect("a"), created.next().expect("b"), rig.partition("other").await]
}

fn list() -> LetterList {
    LetterList {
        tenant: TENANT,
        queue: None,
        group: None,
        after: None,
        skip: 0,
        limit: 10,
        max_bytes: 1000,
        clearance: Default::default(),
    }
}

pub async fn letters_are_listed_from_the_newest_failure_on(rig: &Rig) {
    let [a, b, other] = partitions(rig).await;
    assert_eq!(places(&rig.query(ListLetters { list: list() }).await), []);
    for (partition, group, offset) in [(&b, "g", 5), (&a, "g", 7), (&other, "g", 1), (&a, "h", 2)] {
        bury(rig, partition, group, &[offset]).await;
    }
    let page = rig.query(ListLetters { list: list() }).await;
    assert_eq!(places(&page), [("a", 2), ("Default", 1), ("a", 7), ("b", 5)]);
    assert!(!page.more && page.rows.is_sorted_by(|one, other| one.failed_us >= other.failed_us));
    let row = &page.rows[2];
    assert_eq!((&*row.queue, row.number, &*row.letter.group, row.letter.retries), ("q", a.number, "g", 3));
    assert_eq!((&*row.letter.transaction_id, &*row.letter.error, &row.letter.record), ("t7", "böse\0", &vec![7; 10]));

    let of = |queue: Option<&str>, group: Option<&str>| LetterList {
        queue: queue.map(Into::into),
        group: group.map(Into::into),
        ..list()
    };
    for (filtered, expected) in [
        (of(Some("q"), None), vec![("a", 2), ("a", 7), ("b", 5)]),
        (of(Some("q"), Some("g")), vec![("a", 7), ("b", 5)]),
        (of(None, Some("h")), vec![("a", 2)]),
        (of(Some("none"), None), vec![]),
        (LetterList { tenant: TenantId([9; 16]), ..list() }, vec![]),
    ] {
        assert_eq!(places(&rig.query(ListLetters { list: filtered.clone() }).await), expected, "{filtered:?}");
    }
}

pub async fn a_list_of_letters_is_read_in_pages(rig: &Rig) {
    let [a, b, _] = partitions(rig).await;
    bury(rig, &a, "g", &[1, 2, 3]).await;
    bury(rig, &b, "g", &[4, 5]).await;
    let all = rig.query(ListLetters { list: list() }).await.rows;
    assert_eq!(all.len(), 5);
    let page = async |list: LetterList| {
        let page = rig.query(ListLetters { list }).await;
        (page.rows, page.more)
    };
    assert_eq!(page(LetterList { limit: 2, ..list() }).await, (all[..2].to_vec(), true));
    assert_eq!(page(LetterList { skip: 2, limit: 3, ..list() }).await, (all[2..].to_vec(), false));
    assert_eq!(page(LetterList { skip: 9, ..list() }).await, (Vec::new(), false));
    assert_eq!(page(LetterList { max_bytes: 25, ..list() }).await, (all[..2].to_vec(), true));
    assert_eq!(page(LetterList { max_bytes: 5, skip: 1, ..list() }).await, (all[1..2].to_vec(), true), "one at least");
    let after = Some((all[3].failed_us, all[3].letter.id));
    assert_eq!(page(LetterList { after, ..list() }).await, (all[4..].to_vec(), false));
}

pub async fn selected_letters_come_in_the_order_of_their_messages(rig: &Rig) {
    let [a, b, other] = partitions(rig).await;
    bury(rig, &b, "g", &[1]).await;
    bury(rig, &a, "g", &[7, 2]).await;
    bury(rig, &other, "g", &[0]).await;
    let first = rig.query(ListLetters { list: list() }).await.now_us;
    bury(rig, &a, "h", &[2, 5]).await;
    let all = LetterSelection {
        tenant: TENANT,
        queue: "q".into(),
        partition: None,
        group: None,
        ids: None,
        after: LetterPlace::default(),
        until_us: None,
    };
    let select = async |selection: LetterSelection, limit, max_bytes| {
        rig.query(SelectLetters { selection, limit, max_bytes, is_step: false }).await
    };
    let page = select(all.clone(), 10, Some(1000)).await;
    assert_eq!(places(&page), [("a", 2), ("a", 2), ("a", 5), ("a", 7), ("b", 1)]);
    assert!(!page.more && page.now_us >= page.rows[0].failed_us && page.rows[0].letter.record.len() == 10);
    let ids = |from: usize, to: usize| Some(page.rows[from..to].iter().map(|row| row.letter.id).collect());
    for (selection, expected) in [
        (LetterSelection { until_us: Some(first), ..all.clone() }, vec![("a", 2), ("a", 7), ("b", 1)]),
        (LetterSelection { partition: Some("b".into()), ..all.clone() }, vec![("b", 1)]),
        (LetterSelection { group: Some("h".into()), ..all.clone() }, vec![("a", 2), ("a", 5)]),
        (LetterSelection { after: page.rows[0].place(), ..all.clone() }, vec![("a", 2), ("a", 5), ("a", 7), ("b", 1)]),
        (LetterSelection { after: page.rows[3].place(), ..all.clone() }, vec![("b", 1)]),
        (LetterSelection { after: page.rows[4].place(), ..all.clone() }, vec![]),
        (LetterSelection { ids: ids(2, 5), ..all.clone() }, vec![("a", 5), ("a", 7), ("b", 1)]),
        (LetterSelection { ids: ids(2, 5), after: page.rows[3].place(), ..all.clone() }, vec![("b", 1)]),
        (LetterSelection { ids: ids(2, 5), group: Some("h".into()), ..all.clone() }, vec![("a", 5)]),
        (LetterSelection { ids: ids(0, 5), queue: "other".into(), ..all.clone() }, vec![]),
        (LetterSelection { ids: ids(0, 5), tenant: TenantId([9; 16]), ..all.clone() }, vec![]),
        (LetterSelection { tenant: TenantId([9; 16]), ..all.clone() }, vec![]),
    ] {
        assert_eq!(places(&select(selection.clone(), 10, None).await), expected, "{selection:?}");
        let count = CountLetters { selection, limit: 3 };
        assert_eq!(rig.query(count).await, expected.len().min(3) as u64);
    }
    let cut = select(all.clone(), 3, None).await;
    assert_eq!((places(&cut), cut.more), (vec![("a", 2), ("a", 2), ("a", 5)], true));
    assert!(cut.rows.iter().all(|row| row.letter.record.is_empty()), "the records are left out");
    let cut = select(all, 10, Some(35)).await;
    assert_eq!((cut.rows.len(), cut.more), (3, true));
}

pub async fn the_letters_of_a_message_are_found_by_its_transaction_id(rig: &Rig) {
    let [a, b, _] = partitions(rig).await;
    let long = |end: char| format!("{}{end}", "x".repeat(3000));
    for (partition, group, transaction_id) in
        [(&a, "g", long('1')), (&a, "h", long('1')), (&a, "i", long('2')), (&b, "g", long('1'))]
    {
        let letter = DeadLetter {
            id: id(),
            partition: partition.id,
            offset: 4,
            group: group.into(),
            transaction_id,
            error: String::new(),
            retries: 0,
            record: Vec::new(),
            encrypted_in: None,
        };
        let cursors = vec![cursor(partition, group, 5)];
        rig.commit(Batch { cursors, dead: vec![(0, letter)], ..Batch::default() }).await;
    }
    let found = async |tenant, transaction_id: String| {
        let address = MessageAddress { tenant, partition: a.id, transaction_id: transaction_id.into() };
        let mut groups: Vec<_> = rig
            .query(GetLetters { message: address })
            .await
            .rows
            .into_iter()
            .map(|row| row.letter.group.to_string())
            .collect();
        groups.sort();
        groups
    };
    assert_eq!(found(TENANT, long('1')).await, ["g", "h"]);
    assert_eq!(found(TENANT, long('2')).await, ["i"]);
    assert_eq!(found(TENANT, long('3')).await, [""; 0]);
    assert_eq!(found(TenantId([9; 16]), long('1')).await, [""; 0]);
}
