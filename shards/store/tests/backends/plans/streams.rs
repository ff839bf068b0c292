//! The jobs of streams, in the partition `2` of the queue `wide`, where many other queries have state.

use std::sync::Arc;

use queen_contracts::queries::{
    reads::{FindStream, GetStream, ListStatePartitions, ReadState, ReadStateStamps},
    writes::{ClearState, PutStream, RemoveStream},
};
use queen_model::{
    bundle::Bundle,
    id::Uuid,
    store::{Load, Loaded, Work},
    stream::{StateChange, StateOwner, StateSelection, StateWrite, StreamQuery},
};
use queen_storage::{encryption::PAGE_ROWS, queries::ReadStateCopies};

use super::{encryption::load, meter::Meter};
use crate::rig::TENANT;

pub async fn run_all(meter: &Meter<'_>, name: &str) {
    let Loaded::Queue(Some((queue, _))) = load(meter, Load::Queue { tenant: TENANT, name: "wide".into() }).await else {
        panic!("no queue")
    };
    let Loaded::Partition(Some(partition)) = load(meter, Load::Partition { queue: queue.id, name: "2".into() }).await
    else {
        panic!("no partition")
    };
    let (id, name): (_, Arc<str>) = (Uuid([7; 16]), name.into());
    let query =
        StreamQuery { id, tenant: TENANT, name: name.clone(), source_queue: queue.name, config_hash: "h".into() };
    for replaced_hash in [None, Some("h".into())] {
        assert!(meter.query(1, PutStream { query: query.clone(), replaced_hash }).await);
    }
    assert_eq!(meter.query(1, GetStream { id }).await.as_ref(), Some(&query));
    assert_eq!(meter.query(1, FindStream { tenant: TENANT, name }).await, Some(query));

    let owner = StateOwner { query: id, partition: partition.id };
    let change = |n: u8| StateChange::new(&n.to_string(), (n > 0).then(|| b"1"[..].into()), None);
    let changes: Arc<[_]> = (0..10).map(change).collect();
    let states = vec![StateWrite { owner, encrypted_in: None, changes: changes.clone() }];
    meter.work(10, Work::Bundles(vec![Bundle { states, ..Bundle::default() }])).await;
    assert_eq!(meter.query(10, ReadStateStamps { owner, changes }).await.iter().flatten().count(), 9);
    let selection = StateSelection { owner, ranges: [(Vec::new(), vec![0xff])].into(), ripe_at: None };
    assert_eq!(meter.query(10, ReadState { selection, max_bytes: 1000 }).await.map(|rows| rows.len()), Ok(9));
    assert_eq!(meter.query(10, ListStatePartitions { query: id, after: Uuid::default(), limit: 10 }).await.len(), 1);
    meter.query(PAGE_ROWS.into(), ReadStateCopies { partition: partition.id, after: (id, Vec::new()) }).await;
    assert!(!meter.query(10, ClearState { query: id }).await);
    meter.query(1, RemoveStream { id }).await;
}
