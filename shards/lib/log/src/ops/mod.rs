//! The operations in progress and the store's jobs for them: their kinds, and what they wait for.

mod clock;
mod deadlines;
pub(crate) mod feature;
mod jobs;
mod kind;
pub(crate) mod operations;
mod waitlists;
pub(crate) use self::{
    clock::StoreClock,
    deadlines::Deadlines,
    feature::{CursorUse, Event, Feature},
    jobs::{Job, Jobs},
    kind::{AckGroup, AckOp, AckState, FetchOp, Kind, PartState, PushOp, RequeueCause, RequeueOp},
    operations::{Lock, Op, OpKey, Operations, StepResult, Wait},
    waitlists::{Awaited, Waitlists},
};
