//! `"ifQueueIds": {queue: id, …}`, with which a push, a transaction or a fetch names the very queues that it means.

use std::borrow::Cow;

use super::{checked, free_text};
use crate::body::BodyError;
use crate::body::fields::{self, Member};
use crate::json::{JsonError, Scanner};
use crate::name;

/// The maximum number of queues in `ifQueueIds`.
pub const QUEUE_IDS_MAX: usize = 1024;

/// The member's name.
pub(super) const IF_QUEUE_IDS: &str = "ifQueueIds";

/// The names of queues, each with the text of the id that it must have. If a name is repeated, the last one counts.
pub type QueueIds<'a> = Vec<(Cow<'a, str>, Cow<'a, str>)>;

/// Reads the member. A null for an id is refused: the client has meant to give one.
pub(super) fn queue_ids<'a>(scanner: &mut Scanner<'a>, depth_max: u32) -> Result<Member<QueueIds<'a>>, JsonError> {
    fields::part(scanner, IF_QUEUE_IDS, depth_max, |scanner| {
        let (mut ids, mut fault) = (Vec::new(), None);
        scanner.members(|scanner, key| {
            let id = fields::required(free_text(scanner, "id", depth_max)?, "id", "a string");
            match checked(key, "queue", name::check_queue).and_then(|queue| Ok((queue, id?))) {
                _ if fault.is_some() => {}
                Ok(_) if ids.len() == QUEUE_IDS_MAX => {
                    fault = Some(BodyError::TooMany { field: IF_QUEUE_IDS, max: QUEUE_IDS_MAX });
                }
                Ok(id) => ids.push(id),
                Err(error) => fault = Some(error),
            }
            Ok(())
        })?;
        Ok(fault.map_or(Ok(ids), Err))
    })
}

#[cfg(test)]
mod tests {
    use crate::durable::parse_push;

    #[test]
    fn every_queue_needs_a_name_and_an_id() {
        let parse = |ids: &str| {
            let body = format!(r#"{{"items":[],"ifQueueIds":{ids}}}"#);
            parse_push(body.as_bytes(), 8).map(|push| push.queue_ids.len()).map_err(|fault| fault.to_string())
        };
        let many = |count| format!("{{{}}}", vec![r#""q":"id""#; count].join(","));
        assert_eq!((parse("null"), parse(&many(1024))), (Ok(0), Ok(1024)));
        for (ids, expected) in [
            ("[]", "`ifQueueIds` must be an object"),
            (r#"{"q":null}"#, "in `ifQueueIds`: `id` is missing: it must be a string"),
            (r#"{"":"id"}"#, "in `ifQueueIds`: `queue` is empty"),
            (&many(1025), "in `ifQueueIds`: `ifQueueIds` has more than 1024 elements"),
        ] {
            assert_eq!(parse(ids), Err(expected.to_owned()));
        }
    }
}
