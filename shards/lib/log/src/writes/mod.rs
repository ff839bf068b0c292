//! The way of writes to the store: their batches, when those are committed, and whose turn it is among brokers.

mod batch;
pub(crate) mod commits;
mod direct;
mod movable;
pub(crate) mod pacing;
mod shelving;
mod turns;
pub(crate) use self::{
    batch::{AppendPlan, CursorPlan, MessagePlan, PartPlan, Plan, PopPlan, RunPlan, WritePurpose},
    commits::Commits,
    direct::Route,
    pacing::{Class, Pacing, clients_rows},
    shelving::Shelving,
    turns::{Row, Turns},
};
