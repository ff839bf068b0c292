//! The further lines of a request whose body does not fit into one. A task writes them, so that the shard goes on serving.

use std::{
    cell::{Cell, OnceCell},
    fmt,
    rc::Rc,
};

use queen_listener::audit::{AUDIT_TARGET, TEXT_BYTES_MAX};
use queen_runtime::{self as rt, Notify};

use super::{AuditEntry, redacted};

/// The most that a shard keeps of bodies: two of the largest lists of rules.
const KEPT_BYTES_MAX: usize = 8 << 20;

thread_local! {
    static KEPT_BYTES: Cell<usize> = const { Cell::new(0) };
}

/// Tells the task how its request has ended. Without a text it logs nothing.
#[derive(Default)]
pub(super) struct Outcome {
    text: OnceCell<Box<str>>,
    known: Notify,
}

impl fmt::Debug for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.text.fmt(f)
    }
}

/// What fits into a line, and the rest. If possible it ends with an element of a list, so that names and keys stay whole.
pub(super) fn split_line(body: &[u8]) -> (&[u8], &[u8]) {
    if body.len() <= TEXT_BYTES_MAX {
        return (body, &[]);
    }
    let last = |end: &u8| body[..TEXT_BYTES_MAX].iter().rposition(|byte| byte == end);
    body.split_at(b"}, \"".iter().find_map(last).map_or(TEXT_BYTES_MAX, |at| at + 1))
}

impl AuditEntry {
    /// Keeps what the first line lacks of `body`, until the outcome is known.
    pub(crate) fn keep_rest(&self, body: &[u8]) {
        let (_, rest) = split_line(body);
        if rest.is_empty() || KEPT_BYTES.get() + rest.len() > KEPT_BYTES_MAX {
            return;
        }
        KEPT_BYTES.set(KEPT_BYTES.get() + rest.len());
        let (kept, outcome) = (queen_coop::copy(rest), Rc::clone(self.rest.get_or_init(Rc::default)));
        let Self { action, route, client, .. } = *self;
        let (caller, tenant) = (self.caller.get().cloned(), self.tenant.get().copied());
        let task = async move {
            rt::name_task("audit");
            outcome.known.wait().await;
            let mut rest = &kept[..];
            for part in 2_u32.. {
                let Some(outcome) = outcome.text.get().filter(|_| !rest.is_empty()) else { break };
                let line;
                (line, rest) = split_line(rest);
                tracing::info!(
                    target: AUDIT_TARGET,
                    action,
                    outcome = &**outcome,
                    by = caller.as_ref().and_then(|identity| identity.subject.as_deref()),
                    from = client.map(tracing::field::display),
                    tenant = tenant.map(tracing::field::display),
                    part,
                    body = redacted(&String::from_utf8_lossy(line), route, outcome),
                    "administrative request, continued"
                );
                queen_coop::spend(queen_coop::BUDGET_UNITS);
                rt::yield_if_spent().await;
            }
            KEPT_BYTES.set(KEPT_BYTES.get() - kept.len());
        };
        rt::spawn_local(task).detach();
    }

    /// Has the rest logged with this outcome, or else dropped.
    pub(super) fn finish_rest(&self, outcome: Option<&str>) {
        if let Some(rest) = self.rest.get() {
            let _already_known = outcome.map(|text| rest.text.set(text.into()));
            rest.known.notify();
        }
    }
}
