//! The audit line of a request that breaks a lock.

use std::rc::Rc;

use queen_model::{
    key::{Change, KeyOp},
    permit,
};

use crate::http::{
    audit::AuditEntry,
    call::Extra,
    handler::{Call, HandlerOutcome, HandlerResult, PendingResponse},
};

/// The entry of a request that changes the keys of permits as plain keys, and so takes them from their holders.
pub(super) struct LockBreak(Option<AuditEntry>);

impl LockBreak {
    /// It names those keys in place of the body, which may have payloads.
    pub(super) fn of(call: &Call<'_>, ops: &[KeyOp]) -> Self {
        let permits = ops.iter().filter_map(|op| match op {
            KeyOp::Write { change: Change::Check { .. }, .. } => None,
            KeyOp::Write { name, .. } if *name.namespace == *permit::NAMESPACE => Some(&*name.key),
            _ => None,
        });
        let permits: Vec<_> = permits.collect();
        Self((!permits.is_empty()).then(|| {
            let names = permits.join(" ");
            let entry = AuditEntry::of("lock_break", call.frame.route, call.request, names.as_bytes(), (call.client)());
            entry.set_caller(call.identity.clone());
            entry.set_tenant(call.tenant);
            entry.keep_rest(names.as_bytes());
            entry
        }))
    }

    /// Has the request's response complete the entry.
    pub(super) fn attach(self, mut handled: HandlerResult) -> HandlerResult {
        match (self.0, &mut handled) {
            (Some(entry), Ok(HandlerOutcome::Pending(PendingResponse { frame, .. }))) => {
                let header_lines = frame.extra.as_ref().map(|extra| extra.header_lines.clone()).unwrap_or_default();
                frame.extra = Some(Rc::new(Extra { header_lines, audit: Some(Rc::new(entry)) }));
            }
            // The store was not asked.
            (Some(entry), _) => entry.cancel(),
            (None, _) => {}
        }
        handled
    }
}
