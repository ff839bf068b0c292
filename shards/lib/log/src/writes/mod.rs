//! The way of writes to the store: their batches, when those are committed, and whose turn it is among brokers.

pub(crate) mod batch;
pub(crate) mod commits;
pub(crate) mod direct;
mod movable;
pub(crate) mod pacing;
pub(crate) mod turns;
pub(crate) use self::{
    batch::{AppendPlan, CursorPlan, MessagePlan, PartPlan, Plan, PopPlan, RunPlan, WritePurpose},
    commits::Commits,
    direct::Route,
    pacing::{Class, Pacing, clients_rows},
    turns::{Row, Turns},
};
