//! The queries and bodies of the routes that list dead letters, put them back and delete them.

use std::borrow::Cow;

use super::{
    ErrorId, free_text,
    list::{Page, page},
    queue, text,
};
use crate::{
    body::{
        BodyError,
        fields::{self, Member, Minimum, required},
    },
    json::{JsonError, Scanner},
    name,
    target::{self, Query},
};

/// The number of dead letters in a list without a `limit`.
const ROWS_DEFAULT: u32 = 100;

/// The most ids that one request can name.
pub const LETTER_IDS_MAX: usize = 500;

/// What a request that changes dead letters can say.
const KNOWN: &str =
    "queue, consumerGroup, partition, ids, limit, and when putting back toQueue, groupOnly, error, errorId or after";

/// The longest `error` of a request. Longer ones are named by their ids, because hashing them would hold up a shard.
const ERROR_BYTES_MAX: usize = 64 * 1024;

/// Which dead letters to list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LetterQuery<'a> {
    /// Only those of this queue.
    pub queue: Option<Cow<'a, str>>,
    /// Only those of this consumer group.
    pub group: Option<Cow<'a, str>>,
    /// The `next` of the page before.
    pub after: Option<Cow<'a, str>>,
    /// Which part of them.
    pub page: Page,
}

impl<'a> LetterQuery<'a> {
    /// Parses the query of the list. Unknown parameters are ignored.
    ///
    /// # Errors
    /// [`BodyError`] with the parameter's name: one that is given twice or cannot be decoded, an invalid name, or a page
    /// that [`page`] refuses.
    pub fn parse(query: Option<&'a str>) -> Result<Self, BodyError> {
        let query = Query::new(query);
        let group = query.group()?;
        if let Some(group) = &group {
            name::check_partition("consumerGroup", group)?;
        }
        let beyond = "at most 10000; for more, pass `pagination.next` of the last page as `after`";
        Ok(Self {
            queue: query.once("queue")?.filter(|queue| !queue.is_empty()),
            group,
            after: query.once("after")?,
            page: page(&query, ROWS_DEFAULT, beyond)?,
        })
    }
}

/// Which dead letters to put back or to delete.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LetterSelection<'a> {
    /// The queue that they are from.
    pub queue: Cow<'a, str>,
    /// Only those of this partition.
    pub partition: Option<Cow<'a, str>>,
    /// Only those of this consumer group.
    pub group: Option<Cow<'a, str>>,
    /// Only those with these ids.
    pub ids: Option<Vec<Cow<'a, str>>>,
    /// Only those with this error. Then there are no `ids`. Always `None` in a query.
    pub error: Option<ErrorId>,
    /// Where the search for that error begins: a cursor from another answer.
    pub after: Option<Cow<'a, str>>,
    /// The queue to put them into. Always `None` in a query.
    pub to_queue: Option<Cow<'a, str>>,
    /// Whether only `group` is to get them back. Then there is a group, and no `to_queue`.
    pub group_only: bool,
    /// The most letters to change.
    pub limit: Option<u64>,
}

impl<'a> LetterSelection<'a> {
    /// Parses the query of a deletion. Unlike elsewhere, an unknown parameter is refused: if it was a misspelled filter,
    /// the request would delete more than it should.
    ///
    /// # Errors
    /// [`BodyError`] with the parameter's name: one that is unknown, given twice, invalid, or cannot be decoded, or a
    /// missing `queue`.
    pub fn parse_query(query: Option<&'a str>) -> Result<Self, BodyError> {
        let (mut queue, mut partition, mut group, mut ids, mut limit) = (None, None, None, None, None);
        for parameter in Query::new(query) {
            let (parameter, value) = parameter?;
            match &*parameter {
                "queue" => {
                    name::check_queue("queue", &value)?;
                    target::once(&mut queue, "queue", value)?;
                }
                "partition" => {
                    name::check_partition("partition", &value)?;
                    target::once(&mut partition, "partition", value)?;
                }
                "consumerGroup" | "group" => {
                    name::check_partition("consumerGroup", &value)?;
                    target::once(&mut group, "consumerGroup", value)?;
                }
                "ids" => target::once(&mut ids, "ids", value.split(',').map(|id| id.to_owned().into()).collect())?,
                "limit" => target::once(&mut limit, "limit", target::positive(&value, "limit")?)?,
                _ => return Err(BodyError::UnknownOption { name: parameter.into_owned(), known: KNOWN }),
            }
        }
        let missing = BodyError::Missing { field: "queue".into(), expected: "a query parameter with the queue's name" };
        Self { queue: queue.ok_or(missing)?, partition, group, ids, limit, ..Self::default() }.checked()
    }

    /// Parses the body of a request that puts letters back. An unknown member is refused, as in
    /// [`parse_query`](Self::parse_query).
    ///
    /// # Errors
    /// [`BodyError`], naming the member. `depth_max` bounds the nesting of invalid members.
    pub fn parse_body(body: &'a [u8], depth_max: u32) -> Result<Self, BodyError> {
        fields::body(body, depth_max, |scanner, depth_max| {
            let (mut from, mut partition, mut group, mut ids) = (Ok(None), Ok(None), Ok(None), Ok(None));
            let (mut to_queue, mut group_only, mut limit, mut unknown) = (Ok(None), Ok(None), Ok(None), Ok(()));
            let (mut error, mut error_id, mut after) = (None, None, Ok(None));
            fields::members(scanner, depth_max, |scanner, key| {
                if key.is("queue") {
                    from = queue(scanner, depth_max)?;
                } else if key.is("partition") {
                    partition = text(scanner, "partition", depth_max, name::check_partition)?;
                } else if key.is("consumerGroup") || key.is("group") {
                    group = text(scanner, "consumerGroup", depth_max, name::check_partition)?;
                } else if key.is("ids") {
                    ids = read_ids(scanner, depth_max)?;
                } else if key.is("error") {
                    error = Some(free_text(scanner, "error", depth_max)?);
                } else if key.is("errorId") {
                    error_id = Some(free_text(scanner, "errorId", depth_max)?);
                } else if key.is("after") {
                    after = free_text(scanner, "after", depth_max)?;
                } else if key.is("toQueue") {
                    to_queue = text(scanner, "toQueue", depth_max, name::check_queue)?;
                } else if key.is("groupOnly") {
                    group_only = fields::boolean(scanner, "groupOnly", depth_max)?;
                } else if key.is("limit") {
                    limit = fields::integer(scanner, "limit", depth_max, Minimum::One)?;
                } else {
                    unknown = Err(BodyError::UnknownOption { name: name::excerpt(key.as_sent()), known: KNOWN });
                    return Ok(false);
                }
                Ok(true)
            })?;
            Ok((|| {
                unknown?;
                let queue = required(from, "queue", "a string")?;
                let selection = Self {
                    queue,
                    partition: partition?,
                    group: group?,
                    ids: ids?,
                    error: named_error(error, error_id)?,
                    after: after?,
                    to_queue: to_queue?,
                    group_only: group_only? == Some(true),
                    limit: limit?,
                };
                selection.checked()
            })())
        })
    }

    fn checked(self) -> Result<Self, BodyError> {
        match &self.ids {
            Some(ids) if ids.len() > LETTER_IDS_MAX => Err(BodyError::TooMany { field: "ids", max: LETTER_IDS_MAX }),
            Some(_) if self.error.is_some() => Err(BodyError::wrong("ids", "left out with `error` or `errorId`")),
            _ if self.after.is_some() && self.error.is_none() => {
                Err(BodyError::wrong("after", "left out without `error` or `errorId`"))
            }
            _ if self.group_only && self.group.is_none() => Err(BodyError::Missing {
                field: "consumerGroup".into(),
                expected: "the group that gets its dead letters back, since `groupOnly` is true",
            }),
            _ if self.group_only && self.to_queue.is_some() => Err(BodyError::wrong(
                "toQueue",
                "left out with `groupOnly`, which puts dead letters back into their own queue",
            )),
            _ => Ok(self),
        }
    }
}

/// The error that `error` or `errorId` names, if either is there. Null is refused: as no filter, it would select all letters.
fn named_error(text: Option<Member<Cow<'_, str>>>, id: Option<Member<Cow<'_, str>>>) -> Member<ErrorId> {
    match (text.transpose()?, id.transpose()?) {
        (None, None) => Ok(None),
        (None, Some(id)) => id.unwrap_or_default().parse().map(Some),
        (Some(_), Some(_)) => Err(BodyError::wrong("error", "left out with `errorId`")),
        (Some(None), None) => Err(BodyError::wrong("error", "a string")),
        (Some(Some(text)), None) if text.len() <= ERROR_BYTES_MAX => Ok(Some(ErrorId::of(&text))),
        (Some(Some(_)), None) => Err(BodyError::wrong("error", "at most 64 KiB; name a longer one by `errorId`")),
    }
}

fn read_ids<'a>(scanner: &mut Scanner<'a>, depth_max: u32) -> Result<Member<Vec<Cow<'a, str>>>, JsonError> {
    let wrong = || BodyError::wrong("ids", "an array of strings");
    if scanner.peek() != Some(b'[') {
        return fields::null_or(scanner, depth_max, wrong);
    }
    let (mut ids, mut are_strings) = (Vec::new(), true);
    scanner.elements(|scanner| {
        if scanner.peek() == Some(b'"') {
            let id = scanner.string()?;
            // One more than allowed is enough to refuse the call.
            if ids.len() <= LETTER_IDS_MAX {
                ids.push(id.decode_lossy());
            }
        } else {
            scanner.value(depth_max)?;
            are_strings = false;
        }
        Ok(())
    })?;
    Ok(if are_strings { Ok(Some(ids)) } else { Err(wrong()) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_has_defaults_for_everything() {
        let page = Page { limit: 100, offset: 0 };
        assert_eq!(LetterQuery::parse(None), Ok(LetterQuery { queue: None, group: None, after: None, page }));
        let query = LetterQuery::parse(Some("queue=&group=&limit=7&offset=3&after=x&from=2020")).expect("a query");
        let page = Page { limit: 7, offset: 3 };
        assert_eq!(query, LetterQuery { queue: None, group: Some("".into()), after: Some("x".into()), page });
        let error = LetterQuery::parse(Some("offset=10001")).expect_err("too far").to_string();
        assert!(error.contains("`offset` must be at most 10000") && error.contains("after"), "{error}");
    }

    #[test]
    fn query_and_body_select_the_same_letters() {
        let query = LetterSelection::parse_query(Some("queue=q&partition=&group=g&ids=a,b&limit=5"));
        let body = br#"{"queue":"q","partition":"","consumerGroup":"g","ids":["a","b"],"limit":5,"toQueue":null}"#;
        let selection = LetterSelection {
            queue: "q".into(),
            partition: Some("".into()),
            group: Some("g".into()),
            ids: Some(vec!["a".into(), "b".into()]),
            limit: Some(5),
            ..LetterSelection::default()
        };
        assert_eq!(query, Ok(selection.clone()));
        assert_eq!(LetterSelection::parse_body(body, 8), Ok(selection));
    }

    #[test]
    fn a_selection_without_a_queue_or_with_a_misspelled_filter_is_refused() {
        for (query, expected) in [
            ("", "`queue` is missing"),
            ("consumerGroup=g", "`queue` is missing"),
            ("queue=", "`queue` is empty"),
            ("queue=q&consumergroup=g", "unknown option `consumergroup`"),
            ("queue=q&limit=0", "`limit` must be an integer from 1 on"),
        ] {
            let error = LetterSelection::parse_query(Some(query)).expect_err(query).to_string();
            assert!(error.starts_with(expected), "{query}: {error}");
        }
        for (body, expected) in [
            ("{}", "`queue` is missing"),
            (r#"{"queue":"q","partion":"p"}"#, "unknown option `partion`"),
            (r#"{"queue":"q","ids":"a"}"#, "`ids` must be an array of strings"),
            (r#"{"queue":"q","ids":["a",1]}"#, "`ids` must be an array of strings"),
            (r#"{"queue":"q","toQueue":""}"#, "`toQueue` is empty"),
            (r#"{"queue":"q","group":"g","groupOnly":1}"#, "`groupOnly` must be true or false"),
            (r#"{"queue":"q","groupOnly":true}"#, "`consumerGroup` is missing"),
            (r#"{"queue":"q","group":"g","groupOnly":true,"toQueue":"q"}"#, "`toQueue` must be left out"),
        ] {
            let error = LetterSelection::parse_body(body.as_bytes(), 8).expect_err(body).to_string();
            assert!(error.starts_with(expected), "{body}: {error}");
        }
        let many = format!("queue=q&ids={}", vec!["a"; 501].join(","));
        assert_eq!(
            LetterSelection::parse_query(Some(&many)).expect_err("too many").to_string(),
            "`ids` has more than 500 elements"
        );
    }
}
