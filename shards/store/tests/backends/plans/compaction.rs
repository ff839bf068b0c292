//! The statements of compaction. A thread of the store sends them, so they count for the job that follows.

use queen_model::{
    options::{OptionsPatch, TopicPatch},
    record::{Record, Records},
    segment::Format,
    store::{Admin, Append, Batch, Created, Load, Work},
    stored::StoredBody,
};

use super::{jobs::create, meter::Meter};
use crate::rig::{TENANT, append, partition, queue};

const ROWS: u64 = 4;

/// Has a partition of a new topic compacted to its last record.
pub async fn run_all(meter: &Meter<'_>, name: &str) {
    let name = format!("{name}-compacted");
    let created = create(meter, vec![queue(&name)]).await;
    let [Created::Queue(topic, _)] = &created[..] else { panic!("{created:?}") };
    let created = create(meter, vec![partition(topic.id, "0")]).await;
    let [Created::Partition(row)] = &created[..] else { panic!("{created:?}") };
    let mut records = Records::default();
    records.push(&Record { payload: br#"{"k":"YQ==","v":"YQ=="}"#, ..Record::default() });
    let data = StoredBody::plain(Format::Records, vec![records.bytes.into()]);
    for base in 0..ROWS {
        let appends = vec![Append { hashes: Vec::new(), data: data.clone(), ..append(row, base, base + 1) }];
        meter.work(1, Work::Commit(Batch { appends, ..Batch::default() })).await;
    }
    let id = row.id;
    meter.rig.sql(&format!("UPDATE @segment SET stamp_us = stamp_us - 61000000 WHERE partition_id = '{id}'"));

    let configs = vec![("cleanup.policy".to_owned(), Some("compact".to_owned()))];
    let patch = Box::new(OptionsPatch::from(TopicPatch { configs, ..TopicPatch::default() }));
    meter
        .admin(ROWS, Admin::Configure { id: topic.id, must_exist: true, tenant: TENANT, name: name.into(), patch })
        .await;
    meter.rig.until_count(&format!("SELECT count(compaction) FROM @partition WHERE id = '{id}'"), 1).await;
    meter.load(ROWS, Load::PartitionById(id)).await;
    let left = meter.rig.count(&format!("SELECT count(*) FROM @segment WHERE partition_id = '{id}'"));
    assert_eq!(left, 2, "all but the newest row are merged");
}
