//! Traces.

use std::sync::Arc;

use queen_contracts::queries::reads::{FindTraces, ListTraceNames};
use queen_ids::TenantId;
use queen_model::{
    id::Uuid,
    store::{Admin, AdminOutcome},
    trace::{NewTrace, Page, TRACE_KEPT_US, Trace, TraceFilter, TraceName, TraceRow},
};

use crate::rig::{Rig, TENANT, id};

const ALL: Page = Page { offset: 0, limit: 100 };

fn trace(partition: Uuid, transaction_id: &str, names: &[&str]) -> Trace {
    Trace {
        partition,
        transaction_id: transaction_id.into(),
        group: Some("g".into()),
        event: "info".into(),
        names: names.iter().map(|name| Arc::from(*name)).collect(),
        data: b"{ \"a\" : 1.50 }".as_slice().into(),
    }
}

async fn store(rig: &Rig, tenant: TenantId, trace: Trace) -> Uuid {
    let id = id();
    assert_eq!(rig.admin(Admin::Trace(Arc::new(NewTrace { id, tenant, trace }))).await, AdminOutcome::Traced);
    id
}

async fn find(rig: &Rig, tenant: TenantId, filter: TraceFilter, page: Page) -> (Vec<TraceRow>, u64) {
    rig.query(FindTraces { tenant, filter, page, max_bytes: usize::MAX, clearance: Default::default() }).await
}

async fn names(rig: &Rig, page: Page) -> (Vec<TraceName>, u64) {
    rig.query(ListTraceNames { tenant: TENANT, page, clearance: Default::default() }).await
}

pub async fn traces_are_found_by_message_and_by_name(rig: &Rig) {
    let partition = rig.partition("q").await;
    let one = trace(partition.id, "one", &["order", "näme ' %"]);
    let first = store(rig, TENANT, one.clone()).await;
    let second = store(rig, TENANT, Trace { group: None, ..trace(partition.id, "one", &["order", "order"]) }).await;
    let third = store(rig, TENANT, trace(id(), "two", &["order"])).await;
    store(rig, TENANT, trace(partition.id, "three", &[])).await;
    store(rig, TenantId([9; 16]), one.clone()).await;

    let message = || TraceFilter::Message { partition: partition.id, transaction_id: "one".into() };
    let (rows, total) = find(rig, TENANT, message(), ALL).await;
    assert_eq!((rows.iter().map(|row| row.id).collect::<Vec<_>>(), total), (vec![first, second], 2));
    let mut found = rows[0].trace.clone();
    found.names.sort_by_key(|name| std::cmp::Reverse(name.clone()));
    assert_eq!(found, one);
    assert_eq!(rows[0].place, Some(("q".into(), "Default".into())));
    assert!(rows[0].created_us > 1_700_000_000_000_000);
    assert_eq!((&rows[1].trace.group, rows[1].trace.names.len()), (&None, 1));

    let named = |name: &str| TraceFilter::Name(name.into());
    let (rows, total) = find(rig, TENANT, named("order"), Page { offset: 1, limit: 1 }).await;
    assert_eq!((rows.iter().map(|row| row.id).collect::<Vec<_>>(), total), (vec![second], 3));
    let (rows, _) = find(rig, TENANT, named("order"), Page { offset: 2, limit: 9 }).await;
    assert_eq!((rows[0].id, &rows[0].place), (third, &None), "the partition does not exist");
    assert_eq!(find(rig, TENANT, named("none"), ALL).await, (Vec::new(), 0));
    assert_eq!(find(rig, TenantId([9; 16]), message(), ALL).await.1, 1);
}

pub async fn names_of_traces_come_with_counts(rig: &Rig) {
    let partition = id();
    for (transaction_id, name) in [("one", "a"), ("one", "a"), ("two", "a"), ("two", "b")] {
        store(rig, TENANT, trace(partition, transaction_id, &[name])).await;
    }
    store(rig, TenantId([9; 16]), trace(partition, "one", &["a", "c"])).await;
    let (rows, total) = names(rig, ALL).await;
    let counts = |rows: &[TraceName]| -> Vec<_> {
        rows.iter().map(|row| (row.name.to_string(), row.traces, row.messages)).collect()
    };
    assert_eq!((counts(&rows), total), (vec![("b".into(), 1, 1), ("a".into(), 3, 2)], 2));
    assert!(rows[0].last_us > rows[1].last_us);
    assert_eq!(counts(&names(rig, Page { offset: 1, limit: 1 }).await.0), [("a".into(), 3, 2)]);
}

pub async fn traces_expire_after_a_week(rig: &Rig) {
    let partition = id();
    for transaction_id in ["one", "two", "three"] {
        store(rig, TENANT, trace(partition, transaction_id, &["a"])).await;
    }
    rig.sql(&format!("UPDATE @trace SET created_us = created_us - {TRACE_KEPT_US} WHERE transaction_id <> 'three'"));
    let (rows, total) = find(rig, TENANT, TraceFilter::Name("a".into()), ALL).await;
    assert_eq!((rows.len(), total), (1, 1));
    assert_eq!(rig.admin(Admin::Prune { limit: 1 }).await, AdminOutcome::Pruned { more: true });
    assert_eq!(rig.admin(Admin::Prune { limit: 9 }).await, AdminOutcome::Pruned { more: false });
    assert_eq!(rig.count("SELECT (SELECT count(*) FROM @trace) * 10 + (SELECT count(*) FROM @trace_name)"), 11);
}
