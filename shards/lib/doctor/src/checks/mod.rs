//! The checks, a file for each subject. A check that cannot read what it needs returns the reason, and is unknown.

mod clock;
mod cores;
mod governor;
mod hyperthreads;
mod idle;
mod interrupts;
mod io_uring;
mod limits;
mod numa;
mod sync;

use crate::{Finding, Host, Status, Unreadable, broker::Broker};

/// Those that move the roles come first, because the commands of the next ones name the roles' CPUs.
pub(crate) const ALL: [Check; 14] = [
    cores::CHECK,
    limits::CPU_QUOTA,
    hyperthreads::CHECK,
    numa::CHECK,
    interrupts::CHECK,
    governor::CHECK,
    idle::CHECK,
    clock::CHECK,
    limits::OPEN_FILES,
    limits::LOCKED_MEMORY,
    limits::BACKLOG,
    limits::MEMORY,
    io_uring::CHECK,
    sync::CHECK,
];

/// Why the checks of single cores do not apply under a quota.
const NOT_PINNED: &str = "the shards are not pinned: see cpu-quota";

/// What is the same on every host, and the function that looks at one. [`Finding`] explains the fields.
pub(crate) struct Check {
    name: &'static str,
    should: &'static str,
    why: &'static str,
    look: fn(&Host, &Broker<'_>) -> Outcome,
}

type Outcome = Result<Verdict, Unreadable>;

/// What a check has found on one host.
struct Verdict {
    status: Status,
    has: String,
    commands: Vec<String>,
}

impl Check {
    pub(crate) fn run(&self, host: &Host, broker: &Broker<'_>) -> Finding {
        let Verdict { status, has, commands } = (self.look)(host, broker).unwrap_or_else(|Unreadable(reason)| {
            Verdict { status: Status::Unknown, has: reason, commands: Vec::new() }
        });
        Finding { name: self.name, status, has, should: self.should, why: self.why, commands }
    }
}

fn ok(has: impl Into<String>) -> Outcome {
    Ok(Verdict { status: Status::Ok, has: has.into(), commands: Vec::new() })
}

fn warn(has: impl Into<String>, commands: Vec<String>) -> Outcome {
    Ok(Verdict { status: Status::Warn, has: has.into(), commands })
}

fn fail(has: impl Into<String>, commands: Vec<String>) -> Outcome {
    Ok(Verdict { status: Status::Fail, has: has.into(), commands })
}

fn not_applicable(reason: impl Into<String>) -> Outcome {
    Ok(Verdict { status: Status::NotApplicable, has: reason.into(), commands: Vec::new() })
}

fn unknown(reason: impl Into<String>) -> Outcome {
    Err(Unreadable(reason.into()))
}

/// The first few items, and how many more there are.
fn some_of(items: &[String]) -> String {
    const SHOWN: usize = 3;
    match items.split_at_checked(SHOWN) {
        Some((shown, rest @ [_, _, ..])) => format!("{} and {} more", shown.join(", "), rest.len()),
        _ => items.join(", "),
    }
}
