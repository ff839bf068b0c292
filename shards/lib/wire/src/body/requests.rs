//! The body of a batch of requests: `{"requests": [{"id": …, "queue": …, …}, …], "cancel"?: [id, …], "pipelined"?: …}`.

use super::fields::{self, Member, Minimum, required};
use super::request::RequestMembers;
use super::{BodyError, Context, ITEMS_MAX, RequestBody};
use crate::json::{JsonError, Scanner};

/// Calls to start, and calls to end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestsBody<'a> {
    /// Each with the id that the caller has chosen. None has a `reply_to`. Whether the ids differ is not checked here.
    pub requests: Vec<(u64, RequestBody<'a>)>,
    /// The ids of earlier calls.
    pub cancel: Vec<u64>,
    /// Whether the connection's next request ends the response.
    pub is_pipelined: bool,
}

/// Reads the body of a batch of requests.
///
/// # Errors
/// [`BodyError`], which names the element. `depth_max` bounds the nesting inside a payload.
pub fn parse_requests(body: &[u8], context: impl Context) -> Result<RequestsBody<'_>, BodyError> {
    fields::body(body, context, |scanner, depth_max| {
        let (mut requests, mut listed, mut cancel, mut is_pipelined) = (Vec::new(), Ok(None), Ok(None), Ok(None));
        fields::match_members!(scanner, depth_max, |field| {
            "requests" => listed = fields::collect(scanner, field, depth_max, ITEMS_MAX, &mut requests, read_call)?,
            "cancel" => cancel = read_ids(scanner, field, depth_max)?,
            "pipelined" => is_pipelined = fields::boolean(scanner, field, depth_max)?,
        })?;
        Ok((|| {
            required(listed, "requests", "an array of objects")?;
            let (cancel, is_pipelined) = (cancel?.unwrap_or_default(), is_pipelined?.unwrap_or(false));
            Ok(RequestsBody { requests, cancel, is_pipelined })
        })())
    })
}

fn read_call<'a>(
    scanner: &mut Scanner<'a>,
    depth_max: u32,
) -> Result<Result<(u64, RequestBody<'a>), BodyError>, JsonError> {
    let (mut id, mut members) = (Ok(None), RequestMembers::new());
    fields::match_members!(scanner, depth_max, |field, key| {
        "id" => id = fields::integer(scanner, field, depth_max, Minimum::Zero)?,
        else => members.read(scanner, key, depth_max)?,
    })?;
    Ok(required(id, "id", "a non-negative integer").and_then(|id| Ok((id, members.finish()?))))
}

fn read_ids(scanner: &mut Scanner<'_>, field: &'static str, depth_max: u32) -> Result<Member<Vec<u64>>, JsonError> {
    let wrong = || BodyError::wrong(field, "an array of non-negative integers");
    if scanner.peek() != Some(b'[') {
        return fields::null_or(scanner, depth_max, wrong);
    }
    let mut ids = Ok(Vec::new());
    scanner.elements(|scanner| {
        match (fields::integer(scanner, field, depth_max, Minimum::Zero)?, &mut ids) {
            (_, Err(_)) => {}
            (_, Ok(full)) if full.len() == ITEMS_MAX => ids = Err(BodyError::TooMany { field, max: ITEMS_MAX }),
            (Ok(Some(id)), Ok(ids)) => ids.push(id),
            _ => ids = Err(wrong()),
        }
        Ok(())
    })?;
    Ok(ids.map(Some))
}
