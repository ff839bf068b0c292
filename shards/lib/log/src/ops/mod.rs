//! The operations in progress and the store's jobs for them: their kinds, and what they wait for.

pub(crate) mod clock;
pub(crate) mod deadlines;
pub(crate) mod feature;
pub(crate) mod jobs;
pub(crate) mod kind;
pub(crate) mod operations;
pub(crate) mod waitlists;
pub(crate) use self::{
    clock::StoreClock,
    deadlines::Deadlines,
    feature::{CursorUse, Event, Feature},
    jobs::{Job, Jobs},
    kind::{AckGroup, AckOp, AckState, FetchOp, Kind, PartState, PushOp, RequeueCause, RequeueOp},
    operations::{Lock, Op, OpKey, Operations, StepResult, Wait},
    waitlists::{Awaited, Waitlists},
};
