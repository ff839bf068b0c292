//! The question before something is destroyed.

use std::io::{self, BufRead as _, IsTerminal as _, Read as _, Write as _};

use super::safe;

/// No answer that means yes is longer.
const ANSWER_BYTES_MAX: u64 = 256;

/// Why a command must not go on.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// Nobody can be asked.
    #[error("this would {0}. There is no terminal to ask on: add --yes to go ahead")]
    NoTerminal(String),
    /// The answer was not yes.
    #[error("nothing was changed")]
    Declined,
}

/// Asks whether to do `action`, unless `yes` says so already. The action says what and how much, as in
/// `delete the queue "jobs" with 3 messages`.
///
/// # Errors
/// If the answer is not yes, or stdin or stderr is no terminal.
pub fn confirm(action: &str, yes: bool) -> Result<(), Refusal> {
    if yes {
        return Ok(());
    }
    if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        return Err(Refusal::NoTerminal(safe(action).into_owned()));
    }
    let mut answer = String::new();
    write!(io::stderr(), "This will {}. Go ahead? [y/N] ", safe(action))
        .and_then(|()| io::stdin().lock().take(ANSWER_BYTES_MAX).read_line(&mut answer))
        .map_err(|_| Refusal::Declined)?;
    match answer.trim().to_ascii_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(Refusal::Declined),
    }
}
