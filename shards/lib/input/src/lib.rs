//! Reads what people type and save, for the commands, the settings and the load generator. It has no I/O.
//!
//! A value with two readings is taken in one of them, with a warning that says which. The caller shows it.

mod messages;
mod quantity;

pub use self::{
    messages::{MESSAGE_BYTES_MAX, MessageError, Splitter, argument_payload, file_payload},
    quantity::{QuantityError, Reading, Unit, boolean, decimal, duration, number},
};
