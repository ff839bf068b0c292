//! Messages between roles whose crates do not depend on each other.

pub mod control;
pub mod features;
pub mod homes;
pub mod lock_lines;
pub mod mesh;
pub mod meters;
pub mod observation;
pub mod pace;
pub mod queries;
pub mod ranking;
pub mod spool;
pub mod store;
pub mod survey;
pub mod tier;
pub mod usage;
pub mod users;

pub use control::{Control, ControlAsk, DurableLimits, Grant, Switch};
pub use features::{Feature, Features};
pub use usage::DurableUsage;
