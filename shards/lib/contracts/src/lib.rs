//! Messages between roles whose crates do not depend on each other.

pub mod control;
pub mod mesh;
pub mod observation;
pub mod store;
pub mod usage;

pub use control::{Control, ControlAsk, DurableLimits, Grant, Switch};
pub use usage::DurableUsage;
