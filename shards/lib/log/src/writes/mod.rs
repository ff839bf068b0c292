//! The way of writes to the store: batches and bundles, their commits, and what follows from the outcome.

pub(crate) mod batch;
pub(crate) mod commits;
pub(crate) mod direct;
mod movable;
pub(crate) mod pacing;
pub(crate) mod turns;
pub(crate) use self::{
    batch::{AppendPlan, CursorPlan, MessagePlan, PartPlan, Plan, PopPlan, RunPlan, WritePurpose},
    commits::{Commits, Writes},
    direct::Route,
    pacing::{Class, Pacing, clients_rows},
    turns::{Row, Turns},
};
