//! Reads by offset, and what all readers of segments share: slices, formats, read-ahead, and segments that cannot be read.

mod answer_room;
mod bucket_outage;
mod consume;
pub(crate) mod damage;
mod deliveries;
mod fetch;
mod misses;
mod paced_loads;
pub(crate) mod read_ahead;
mod slices;
pub(crate) use self::{
    answer_room::AnswerRoom,
    bucket_outage::BucketOutage,
    damage::{DamageReports, DamagedSegment},
    paced_loads::PacedLoads,
    read_ahead::{Chunk, ReadAhead, limit_for, segment_at, segments_from},
    slices::{LOAD_BYTES, Obstacle, ReadRange, Taken},
};
