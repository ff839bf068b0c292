//! The snapshot of a Kafka group. Whatever can be read is written back alike, and gives a group whose members expire.

use queen_kafka::group::{Group, GroupConfig};

const CONFIG: GroupConfig = GroupConfig { join_delay_ms: 0, session_min_ms: 1, session_max_ms: 1 };

/// Reads a snapshot.
pub fn kafka_group(data: &[u8]) {
    let Some(mut group) = Group::<()>::restore(CONFIG, data, 0) else { return };
    let snapshot = group.snapshot();
    let again = Group::<()>::restore(CONFIG, &snapshot, 0).expect("it was just written");
    assert_eq!((again.describe(), again.snapshot()), (group.describe(), snapshot));
    group.tick(u32::MAX.into());
    assert!(group.is_vacant());
}
