//! The jobs for encryption.

use queen_model::{
    encryption::{KeyId, PlainWrites},
    id::Uuid,
    store::{Done, Load, Loaded, Work},
};
use queen_store::{Copies, Job, JobOutput, KeyJob, KeyOutcome};

use super::{OTHERS, meter::Meter};
use crate::rig::TENANT;

/// The maximum number of rows in a page of dead letters or timers.
const PAGE_ROWS: u64 = 500;

/// Runs them on the queue `wide` of the other rows, whose partition `2` has the dead letters.
pub async fn run_all(meter: &Meter<'_>) {
    let run = async |items, job| match meter.job(items, Job::Encryption(job)).await {
        JobOutput::Encryption(outcome) => outcome,
        other => panic!("{other:?}"),
    };
    let Loaded::Queue(Some((queue, _))) = load(meter, Load::Queue { tenant: TENANT, name: "wide".into() }).await else {
        panic!("no queue")
    };
    let Loaded::Partition(Some(partition)) = load(meter, Load::Partition { queue: queue.id, name: "2".into() }).await
    else {
        panic!("no partition")
    };
    let key = KeyId::of(7).expect("not 0");
    let register = KeyJob::Register { seal: Some(key), known: vec![key], queues: vec![queue.id] };
    let KeyOutcome::Table(mut table) = run(1, register).await else { panic!("no table") };
    run(OTHERS, KeyJob::List { except: Some(key) }).await;
    run(OTHERS, KeyJob::Renew(Some(key))).await;
    let names = [(TENANT, "wide".into())].into();
    run(3, KeyJob::Relist(PlainWrites { queues: [queue.id].into(), partitions: [partition.id].into(), names })).await;
    assert_eq!(run(1, KeyJob::Lead { key, broker: 1 }).await, KeyOutcome::Leads(true));
    let row = table.rows.pop().expect("it is listed");
    run(1, KeyJob::Retire { row, started_us: table.now_us, server: table.server }).await;

    let letters = KeyJob::Letters { partition: partition.id, after: (1000, Uuid::default()) };
    for read in [letters, KeyJob::Timers { tenant: TENANT, queue: "wide".into(), after: "5".into() }] {
        let KeyOutcome::Copies(mut page) = run(PAGE_ROWS, read).await else { panic!("no page") };
        match &mut page {
            Copies::Letters(letters) => letters.truncate(10),
            Copies::Timers(.., timers) => timers.truncate(10),
        }
        run(10, KeyJob::Replace(page)).await;
    }
}

async fn load(meter: &Meter<'_>, load: Load) -> Loaded {
    match meter.work(1, Work::Load(load)).await {
        JobOutput::Log(done) => match *done {
            Done::Loaded(loaded) => loaded,
            other => panic!("{other:?}"),
        },
        other => panic!("{other:?}"),
    }
}
