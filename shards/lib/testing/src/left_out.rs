//! Tests that this machine cannot run.

use std::{
    io::{self, Write},
    thread,
};

/// Says that the calling test checks nothing on this machine. The test harness can only report it as passed, so `./test`
/// looks for this line and counts the test as left out.
///
/// This is for what nobody can install, such as a feature of the kernel. A test that needs a program is marked `ignore`.
pub fn leave_out(reason: &str) {
    tell("left out", reason);
}

/// Prints a line of this kind about the calling test, for `./test` to find.
pub(crate) fn tell(kind: &str, text: &str) {
    let line = format!("\n{kind}: {}: {text}\n", thread::current().name().unwrap_or("a test"));
    // The harness would hide what `eprintln!` writes.
    io::stderr().write_all(line.as_bytes()).expect("the standard error takes a line");
}
