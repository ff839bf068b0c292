//! The calls to Queen that a transaction takes. Each waits out a short throttle, and is then made again.

use std::{
    rc::Rc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use queen_listener::kafka::storage::{Cause, Credential, Refusal};
use queen_model::kafka::facade_keys::transaction_key;
use queen_runtime as rt;
use serde::Deserialize;

use super::stage::{Stage, TOPIC_DELETED};
use crate::{
    Backend, access,
    keys::{self, Op, Row},
    queen::Call,
};

const ROUTE: &str = "/api/v1/transaction";

/// For how long a call is held back by 429s. Its client is told to try again soon after that anyway.
const THROTTLE_TIMEOUT: Duration = Duration::from_secs(4);

/// What has become of a commit.
pub(super) enum Commit {
    Done,
    /// The key of the transactional id has another version, or another commit has to end first.
    Conflict,
    /// Queen will never take it, for this reason.
    Impossible(String),
}

/// What is used of the answer to a transaction.
#[derive(Deserialize)]
struct Outcome {
    success: bool,
    reason: Option<String>,
}

pub(super) async fn read_key(
    backend: &Rc<Backend>,
    credential: &Credential,
    name: &str,
) -> Result<Option<Row>, Refusal> {
    let key = transaction_key(name);
    unthrottled(|| keys::get(backend, credential, &key)).await
}

/// Returns the key's new version, or `None` if it had another one than expected.
pub(super) async fn write_key(backend: &Rc<Backend>, credential: &Credential, put: Op) -> Result<Option<u64>, Refusal> {
    let ops = [put];
    let written = unthrottled(|| keys::write(backend, credential, &ops)).await?;
    Ok(written.ok().map(|versions| versions[0]))
}

pub(super) async fn commit(backend: &Rc<Backend>, credential: &Credential, body: Bytes) -> Result<Commit, Refusal> {
    let answer = unthrottled(|| backend.queen.call(credential, Call::post(ROUTE, body.clone()))).await?;
    if matches!(answer.status, 400 | 413) {
        return Ok(Commit::Impossible(answer.sentence()));
    }
    let answer = answer.success()?;
    let Outcome { success, reason } = answer.json()?;
    match reason.as_deref() {
        _ if success => Ok(Commit::Done),
        Some("kv_precondition") => Ok(Commit::Conflict),
        Some("queue_not_found") => Ok(Commit::Impossible(TOPIC_DELETED.into())),
        Some("db_error") | None => Err(answer.unexpected()),
        Some(_) => Ok(Commit::Impossible(answer.sentence())),
    }
}

/// Checks that a credential may commit records, by a transaction that does nothing.
pub(super) async fn check_may_commit(backend: &Rc<Backend>, credential: &Credential) -> Result<(), Refusal> {
    let call = Call::post(ROUTE, r#"{"operations":[]}"#).repeatable();
    unthrottled(|| backend.queen.call(credential, call.clone())).await?.success().map(drop)
}

/// Checks that all who have a part in a stage, besides the one who commits it, could commit their part themselves.
pub(super) async fn check_others(backend: &Rc<Backend>, stage: &Stage, committer: &Credential) -> Result<(), Refusal> {
    if stage.credential != *committer {
        check_may_commit(backend, &stage.credential).await?;
    }
    for (writer, topics) in stage.writers().iter().filter(|(writer, _)| *writer != committer) {
        if let Some(topic) = access::first_unwritable(backend, writer, topics.iter().map(|topic| &**topic)).await? {
            return Err(Refusal::new(Cause::Forbidden, format!("a producer of its records lacks Write on {topic}")));
        }
    }
    Ok(())
}

async fn unthrottled<T, F: Future<Output = Result<T, Refusal>>>(call: impl Fn() -> F) -> Result<T, Refusal> {
    let deadline = Instant::now() + THROTTLE_TIMEOUT;
    loop {
        let result = call().await;
        let Some(pause_ms) = result.as_ref().err().and_then(Refusal::throttle_ms) else { return result };
        let again = Instant::now() + Duration::from_millis(pause_ms.into());
        // A client would repeat its request at once, so it waits here even if the pause is too long.
        rt::sleep_until(again.min(deadline)).await;
        if again > deadline {
            return result;
        }
    }
}
