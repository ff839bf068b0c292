//! The shelves of cursors, and spans that are stored as changes.

use std::sync::Arc;

use queen_contracts::queries::reads::{GetMessage, ListMessages};
use queen_model::{
    browse::{MessageAddress, MessageList, MessageStatus},
    bundle::Bundle,
    groups::{GroupAction, SeekTarget},
    id::{Uuid, message_id},
    read::Unfinished,
    row::{Lease, PartitionRow},
    spans::{
        Hold, Span, Spans,
        shelf::{Shelf, ShelfPage, ShelfRead, ShelfWrite, Shelved},
    },
    store::{Admin, AdminOutcome, Batch, CursorWrite, Load, Loaded, Work},
};

use super::{
    groups::change,
    messages::{list, push},
    spans::{NEVER_US, position},
    starts::delete_below,
};
use crate::rig::{Rig, TENANT, cursor};

/// The odd offsets below 20. Those from 15 on are due, the highest first.
fn messages() -> Vec<Shelved> {
    let due_us = |offset| if offset < 15 { NEVER_US } else { 100 - offset as i64 };
    Vec::from_iter((1..20).step_by(2).map(|offset| Shelved {
        offset,
        due_us: due_us(offset),
        failures: 2,
        expiries: 1,
    }))
}

const SHELF: Shelf = Shelf { id: -7, revision: -7, messages: 10, first: 1, removed_end: 0, due_us: 81 };

/// Writes the cursor of the group `g` with nothing but a shelf. Returns whether it had the version.
async fn write(rig: &Rig, partition: &PartitionRow, expect: Option<i64>, shelf: Shelf, write: ShelfWrite) -> bool {
    let (version, spans) = (shelf.revision, Spans::NONE.followed_by(&[], Some(shelf)));
    let cursors = vec![CursorWrite { expect, version, run_end: 20, spans, ..cursor(partition, "g", shelf.first) }];
    rig.commit(Batch { cursors, shelves: vec![(0, write)], ..Batch::default() }).await.cursors[0]
}

async fn shelve(rig: &Rig, partition: &PartitionRow) {
    assert!(
        write(rig, partition, None, SHELF, ShelfWrite { shelf: SHELF.id, put: messages(), taken: Vec::new() }).await
    );
}

async fn prune(rig: &Rig) -> u64 {
    while rig.admin(Admin::Prune { limit: 3 }).await == (AdminOutcome::Pruned { more: true }) {}
    rig.count("SELECT (SELECT count(*) FROM @shelved) + 100 * (SELECT count(*) FROM @shelf)")
}

pub async fn a_shelf_changes_with_its_cursor_and_is_read_by_time_or_by_offset(rig: &Rig) {
    let partition = rig.partition("q").await;
    shelve(rig, &partition).await;
    let read = async |from, limit, offsets: &[u64]| {
        let (partition, group, offsets) = (partition.id, "g".into(), offsets.into());
        let read = ShelfRead { partition, group, shelf: SHELF, from, until_us: 1000, limit, offsets };
        let Loaded::Shelf(ShelfPage { mut messages, removed, rest }) = rig.load(Load::Shelf(Arc::new(read))).await
        else {
            panic!("a page")
        };
        messages.sort_by_key(|message| message.offset);
        (messages, removed, rest)
    };
    let all = messages();
    assert_eq!(read(1, 2, &[]).await, (all[8..].into(), 0, Some((1, 85))));
    assert_eq!(read(4, 0, &[3, 5, 6]).await, (all[2..3].into(), 2, Some((7, 81))));
    assert_eq!(read(14, 9, &[]).await, (all[7..].into(), 7, None));
    assert_eq!(read(20, 9, &[]).await, (Vec::new(), 10, None));
    let taken = ShelfWrite { shelf: SHELF.id, put: Vec::new(), taken: vec![17, 19] };
    for (expect, left) in [(5, 10), (SHELF.id, 8)] {
        let shelf = Shelf { revision: 2, messages: 8, due_us: 85, ..SHELF };
        assert_eq!(write(rig, &partition, Some(expect), shelf, taken.clone()).await, left == 8);
        assert_eq!(prune(rig).await, 100 + left);
    }
}

pub async fn shelved_messages_are_pending_and_only_due_ones_have_an_age(rig: &Rig) {
    let partition = rig.partition("q").await;
    let old_us = push(rig, &partition, 0, &[None; 14]).await;
    let new_us = push(rig, &partition, 14, &[None; 6]).await;
    shelve(rig, &partition).await;
    let row = position(rig).await;
    assert_eq!((row.pending, row.unfinished), (10, Unfinished { delayed: 7, due: 3, ..Unfinished::NONE }));
    assert!(row.oldest_us == Some(new_us) && old_us < new_us);
    let rows =
        rig.query(ListMessages { list: MessageList { status: Some(MessageStatus::Pending), ..list() } }).await.rows;
    assert!(rows.iter().map(|row| row.offset).rev().eq((1..20).step_by(2)));
    for (offset, status) in [(2, MessageStatus::Completed), (3, MessageStatus::Pending)] {
        let transaction_id = message_id(partition.number, offset, old_us).to_string().into();
        let address = MessageAddress { tenant: TENANT, partition: partition.id, transaction_id };
        assert_eq!(rig.query(GetMessage { address }).await.expect("it exists").row.status, status);
    }
    delete_below(rig, partition.id, 16).await;
    assert_eq!(position(rig).await.unfinished, Unfinished { due: 2, ..Unfinished::NONE });
}

pub async fn rows_are_pruned_once_their_cursor_has_passed_them_or_has_lost_its_shelf(rig: &Rig) {
    for (queue, action) in [
        ("a", Some(GroupAction::Seek { partition: None, to: SeekTarget::Offset(0) })),
        ("b", Some(GroupAction::Delete { registration: true })),
        ("c", None),
    ] {
        let partition = rig.partition(queue).await;
        shelve(rig, &partition).await;
        let passed = Shelf { revision: 2, messages: 6, first: 9, removed_end: 8, ..SHELF };
        assert!(
            write(rig, &partition, Some(SHELF.id), passed, ShelfWrite { shelf: SHELF.id, ..ShelfWrite::default() })
                .await
        );
        assert_eq!(prune(rig).await, 106);
        match action {
            Some(action) => drop(change(rig, queue, action).await),
            None => drop(rig.admin(Admin::Delete { tenant: TENANT, name: queue.into() }).await),
        }
        assert_eq!(prune(rig).await, 0, "{queue}");
    }
}

pub async fn changes_of_spans_are_read_with_the_list_that_they_leave_in_place(rig: &Rig) {
    let partition = rig.partition("q").await;
    let id = |offset: u64| Uuid::v7(0, (offset << 8).into());
    let leased =
        |at| Span { hold: Hold::Leased(Lease { id: id(at), until_us: 1, length_us: None }), ..Span::new(at..at + 1) };
    // SQLite keeps the smaller list in the cursor's row.
    for (group, leases) in [("small", 120), ("large", 1900)] {
        let mut stored = Spans::NONE;
        for (version, first) in (1..).zip([0, 1, 2, 100, 101]) {
            stored = stored.followed_by(&Vec::from_iter((first..first + leases).map(leased)), None);
            assert_eq!(stored.changes().is_some(), ![0, 100].contains(&first));
            let (expect, spans) = ((version > 1).then_some(version - 1), stored.written());
            let cursors =
                vec![CursorWrite { expect, version, run_end: 5000, spans, ..cursor(&partition, group, first) }];
            let work = match first {
                2 => Work::Bundles(vec![Bundle { cursors, ..Bundle::default() }]),
                _ => Work::Commit(Batch { cursors, ..Batch::default() }),
            };
            rig.run(work).await.expect("committed");
            assert!(
                rig.cursor_now(partition.id, group).await.is_some_and(|row| row.spans == stored),
                "{group} {first}"
            );
            let found =
                rig.load(Load::Lease { tenant: TENANT, lease: id(first + leases - 1), among: Vec::new() }).await;
            assert!(matches!(found, Loaded::Cursors(rows) if rows.iter().any(|(_, row)| *row.group == *group)));
        }
    }
}
