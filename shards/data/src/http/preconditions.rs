//! `If-Match` and the other conditional headers. The routes of one key obey them, and no other request with one of them
//! changes anything.

use queen_model::key::{Change, KeyName, KeyOp};
use queen_wire::{
    durable::{Preconditions, Tags},
    http::{Method, Request},
};

use crate::{
    http::routes::{Route, Tag},
    shard::error::{ApiError, Code},
};

/// Refuses a request that would change something although the broker cannot check its condition.
pub(crate) fn check_supported(route: Route, request: &Request<'_>) -> Result<(), ApiError> {
    let Some(lines) = request.conditions.filter(|_| !matches!(request.method, Method::Get | Method::Head)) else {
        return Ok(());
    };
    let read = Preconditions::parse(lines);
    let (code, message) = if !route.has(Tag::Conditional) {
        (Code::PreconditionFailed, "Only the path of one key takes If-Match, If-None-Match or If-Unmodified-Since")
    } else if read.has_date {
        (
            Code::PreconditionFailed,
            "If-Unmodified-Since cannot be checked: send If-Match with the key's version in quotes",
        )
    } else if read.has_invalid_tag {
        (Code::BadRequest, "If-None-Match must be * without quotes, or versions in quotes")
    } else {
        return Ok(());
    };
    Err(ApiError::new(code, format!("{message}; nothing was changed")))
}

/// The operations that have to come before a write of this key, in the same transaction.
pub(crate) fn checks(preconditions: Preconditions, name: &KeyName) -> impl Iterator<Item = KeyOp> {
    [(preconditions.if_match, true), (preconditions.if_none_match, false)].into_iter().filter_map(
        |(tags, must_match)| {
            let change = match tags? {
                Tags::Any => Change::CheckAmong { versions: vec![0], is_among: !must_match },
                Tags::Versions(versions) => Change::CheckAmong { versions, is_among: must_match },
            };
            Some(KeyOp::Write { name: name.clone(), change, required: true })
        },
    )
}

/// What to tell a client whose condition does not hold for a key with this version.
pub(crate) fn failure(version: u64) -> String {
    let state = if version == 0 { "does not exist".to_owned() } else { format!("has the version {version}") };
    format!("If-Match or If-None-Match does not hold: the key {state}; nothing was changed")
}
