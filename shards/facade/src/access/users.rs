//! Finds out whether Queen has users, with no call that a proxy might not know: the login check says so.
//!
//! It is made at each login, and once a minute for each token in use. Switching users on takes a restart, so it is also
//! made after a call has failed. Once it has shown users, the process asks about the rights of every credential.

use std::{cell::Cell, rc::Rc, time::Duration};

use queen_listener::kafka::storage::{Cause, Credential, Refusal};
use queen_runtime as rt;
use serde_json::Value;

use super::{LOGIN_CHECK, verdicts::Verdicts};
use crate::{
    Backend,
    queen::{Answer, Call},
};

/// The least time between two checks after failed calls, and the time between those for clients without a token.
const RETRY_MS: u64 = 1_000;
const INTERVAL_MS: u64 = 60_000;

/// How long a client without a token waits for an executor's first check.
const FIRST_WAIT: Duration = Duration::from_secs(1);

/// The checks that an executor makes by itself.
#[derive(Default)]
pub(super) struct Probes {
    running: Rc<Verdicts<()>>,
    has_reached_queen: Cell<bool>,
    asked_ms: Cell<u64>,
    /// How many calls had failed before the last check. `None` if that has failed itself.
    failed_calls: Cell<Option<u64>>,
}

/// Whether any Queen behind this process has been seen with users. Checks again if it is time for that.
pub(super) async fn are_possible(backend: &Rc<Backend>, credential: &Credential) -> bool {
    if backend.has_users() {
        return true;
    }
    let (probes, now_ms, failed_calls) =
        (&backend.access.probes, backend.shards.now_ms(), backend.queen.failed_calls());
    let (is_anonymous, age_ms) = (credential.token.is_none(), now_ms - probes.asked_ms.get());
    let is_first = is_anonymous && !probes.has_reached_queen.get();
    let has_failed = failed_calls > 0 && probes.failed_calls.get() != Some(failed_calls);
    if is_first || has_failed && age_ms >= RETRY_MS || is_anonymous && age_ms >= INTERVAL_MS {
        probes.asked_ms.set(now_ms);
        probes.failed_calls.set(Some(failed_calls));
        let answer = probes.running.ask(credential, now_ms, Box::pin(probe(Rc::clone(backend), credential.clone())));
        if is_first {
            Box::pin(rt::timeout(FIRST_WAIT, answer)).await;
        }
    }
    backend.has_users()
}

async fn probe(backend: Rc<Backend>, credential: Credential) -> Result<(), Refusal> {
    let (probes, outcome) = (&backend.access.probes, ask(&backend, &credential).await.map(drop));
    match outcome.as_ref().map_err(|refusal| refusal.cause) {
        Err(Cause::Unavailable | Cause::Unreached) => probes.failed_calls.set(None),
        _ => probes.has_reached_queen.set(true),
    }
    outcome
}

/// Makes the login check, and returns whether the Queen of this credential has users.
pub(super) async fn ask(backend: &Backend, credential: &Credential) -> Result<bool, Refusal> {
    let (queen, caller) = (&backend.queen, backend.queen.caller_for(credential)?);
    let answer = queen.send(caller, &Call::get(LOGIN_CHECK)).await?;
    queen.refusal(caller, &answer).map_or_else(|| read(backend, answer), Err)
}

/// The same of an answer that is no refusal.
pub(super) fn read(backend: &Backend, answer: Answer) -> Result<bool, Refusal> {
    #[derive(serde::Deserialize)]
    struct List {
        #[serde(default)]
        users: Value,
    }
    // Any web server may answer 200.
    let answer = answer.success()?;
    answer.json::<serde::de::IgnoredAny>()?;
    let has_users = answer.json::<List>().is_ok_and(|list| list.users == true);
    if has_users {
        backend.shards.facade().note_users();
    }
    Ok(has_users)
}
