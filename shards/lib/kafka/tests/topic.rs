//! A shard's copy of a topic.

use queen_kafka::topic::{DefaultWidth, Topic};
use queen_model::{
    kafka::request::{Head, TopicUpdate, Watermarks},
    options::QueueOptions,
    row::QueueRow,
};

fn head(index: u32, high: u64) -> Head {
    let watermarks = Watermarks { log_start: 0, high, stable: high };
    Head { index, id: Default::default(), watermarks, epochs: Default::default() }
}

fn update(version: u64, heads: Vec<Head>) -> TopicUpdate {
    let row = QueueRow {
        id: Default::default(),
        tenant: queen_ids::TenantId::DEFAULT,
        name: "t".into(),
        namespace: "".into(),
        task: "".into(),
        created_us: 0,
        options: QueueOptions::default(),
    };
    TopicUpdate { row, version, heads }
}

#[test]
fn no_watermark_goes_back_when_the_parts_of_two_updates_take_turns() {
    let mut topic = Topic::new(update(1, Vec::new()), DefaultWidth::Narrow);
    let state = |topic: &Topic| (topic.version, [0, 1, 2].map(|index| topic.watermarks(index).high));
    topic.apply_heads(3, [head(0, 30)]);
    topic.apply_heads(2, [head(0, 20)]);
    assert_eq!(state(&topic), (1, [30, 0, 0]));
    topic.apply(update(3, vec![head(1, 30), head(2, 30)]));
    topic.apply_heads(2, [head(1, 20)]);
    topic.apply(update(2, vec![head(2, 20)]));
    assert_eq!(state(&topic), (3, [30; 3]));
}
