//! Values of the command line. One that has two readings gets a warning on stderr as soon as it is read.

use std::time::Duration;

use queen_input::{QuantityError, Reading};

use crate::output::note;

/// The value that was read from a text.
pub(crate) fn told<T>(text: &str, reading: Reading<T>) -> T {
    if let Some(warning) = reading.warning {
        note(&format!("{text} {warning}"));
    }
    reading.value
}

pub(crate) fn duration(text: &str) -> Result<Duration, QuantityError> {
    queen_input::duration(text).map(|reading| told(text, reading))
}
