//! Nodes of a cluster in virtual time: see `simulation.rs`.

pub mod broker;
pub mod ledger;
#[allow(dead_code, reason = "the mesh's own tests use the rest of it")]
#[path = "../../../../mesh/tests/network/mod.rs"]
pub mod network;
pub mod world;
