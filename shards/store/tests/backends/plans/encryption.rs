//! The jobs for encryption.

use queen_contracts::queries::{
    reads::ListKeys,
    writes::{RegisterSeal, RelistPlaintext, RenewSeal},
};
use queen_model::{
    encryption::{KeyId, PlainWrites},
    id::Uuid,
    store::{Done, Load, Loaded, Work},
};
use queen_storage::{
    encryption::ListedKey,
    queries::{LeadRotation, ReadLetterCopies, ReadTimerCopies, ReplaceLetterCopies, ReplaceTimerCopies, RetireSeal},
};

use super::{OTHERS, meter::Meter};
use crate::rig::TENANT;

/// The maximum number of rows in a page of dead letters or timers.
const PAGE_ROWS: u64 = 500;

/// Runs them on the queue `wide` of the other rows, whose partition `2` has the dead letters.
pub async fn run_all(meter: &Meter<'_>) {
    let Loaded::Queue(Some((queue, _))) = load(meter, Load::Queue { tenant: TENANT, name: "wide".into() }).await else {
        panic!("no queue")
    };
    let Loaded::Partition(Some(partition)) = load(meter, Load::Partition { queue: queue.id, name: "2".into() }).await
    else {
        panic!("no partition")
    };
    let key = KeyId::of(7).expect("not 0");
    let mut table = meter.query(1, RegisterSeal { seal: Some(key), known: vec![key], queues: vec![queue.id] }).await;
    meter.query(OTHERS, ListKeys { except: Some(key) }).await;
    meter.query(OTHERS, RenewSeal { seal: Some(key) }).await;
    let names = [(TENANT, "wide".into())].into();
    let plain = PlainWrites { queues: [queue.id].into(), partitions: [partition.id].into(), names };
    meter.query(3, RelistPlaintext { plain }).await;
    assert!(meter.query(1, LeadRotation { key, broker: 1 }).await);
    let listed = ListedKey { queue: queue.id, key };

    let after = (1000, Uuid::default());
    let mut letters = meter.query(PAGE_ROWS, ReadLetterCopies { partition: partition.id, after }).await;
    letters.truncate(10);
    meter.query(10, ReplaceLetterCopies { key: listed, letters }).await;
    let mut timers =
        meter.query(PAGE_ROWS, ReadTimerCopies { tenant: TENANT, queue: "wide".into(), after: "5".into() }).await;
    timers.truncate(10);
    meter.query(10, ReplaceTimerCopies { key: listed, tenant: TENANT, queue: "wide".into(), timers }).await;
    let row = table.rows.pop().expect("it is listed");
    meter.query(1, RetireSeal { row, started_us: table.now_us, server: table.server }).await;
}

pub async fn load(meter: &Meter<'_>, load: Load) -> Loaded {
    match meter.work(1, Work::Load(load)).await {
        Done::Loaded(loaded) => loaded,
        other => panic!("{other:?}"),
    }
}
