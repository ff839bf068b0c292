//! The queries of lists that are read in pages, and that of the list of messages.

use std::borrow::Cow;

use crate::{body::BodyError, target::Query};

/// The most rows of a page. A larger `limit` is clamped to this.
pub const PAGE_ROWS_MAX: u32 = 1000;

/// The largest `offset`.
pub const PAGE_OFFSET_MAX: u32 = 10_000;

/// The number of messages in a list without a `limit`.
const MESSAGES_DEFAULT: u32 = 200;

/// Which part of a list to return.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Page {
    /// The maximum number of rows, at most [`PAGE_ROWS_MAX`].
    pub limit: u32,
    /// The number of rows to leave out at the beginning, at most [`PAGE_OFFSET_MAX`].
    pub offset: u32,
}

/// Reads `limit` and `offset`. What is not a number counts as not given.
///
/// # Errors
/// [`BodyError`] if one of them is negative, or `offset` too large: then it must be `beyond`.
pub(super) fn page(query: &Query<'_>, limit_default: u32, beyond: &'static str) -> Result<Page, BodyError> {
    let number = |parameter: &'static str, default: u32| match query.once(parameter)?.map(|text| text.parse::<i64>()) {
        Some(Ok(..0)) => Err(BodyError::wrong(parameter, "a non-negative integer")),
        Some(Ok(number)) => Ok(u32::try_from(number).unwrap_or(u32::MAX)),
        Some(Err(_)) | None => Ok(default),
    };
    let page = Page { limit: number("limit", limit_default)?.min(PAGE_ROWS_MAX), offset: number("offset", 0)? };
    if page.offset > PAGE_OFFSET_MAX {
        return Err(BodyError::wrong("offset", beyond));
    }
    Ok(page)
}

/// Which messages to list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MessageQuery<'a> {
    /// Only those of this queue.
    pub queue: Option<Cow<'a, str>>,
    /// Only those of partitions with this name.
    pub partition: Option<Cow<'a, str>>,
    /// Only those of queues with this namespace.
    pub namespace: Option<Cow<'a, str>>,
    /// Only those of queues with this task.
    pub task: Option<Cow<'a, str>>,
    /// Only those with this status.
    pub status: Option<Cow<'a, str>>,
    /// The earliest time, in microseconds since 1970.
    pub from_us: Option<i64>,
    /// The latest time, in microseconds since 1970.
    pub to_us: Option<i64>,
    /// Which part of them.
    pub page: Page,
}

impl<'a> MessageQuery<'a> {
    /// Parses the query of the list. Unknown parameters are ignored, and so are empty ones, except for `partition`.
    ///
    /// # Errors
    /// [`BodyError`] with the parameter's name: one that is given twice or cannot be decoded, an invalid time, or a page
    /// that [`page`] refuses.
    pub fn parse(query: Option<&'a str>) -> Result<Self, BodyError> {
        let query = Query::new(query);
        let given = |parameter| Ok::<_, BodyError>(query.once(parameter)?.filter(|value| !value.is_empty()));
        let beyond =
            "at most 10000; for older messages, narrow the list with `to`, or read by offset with /api/v1/fetch";
        Ok(Self {
            queue: given("queue")?,
            partition: query.once("partition")?,
            namespace: given("namespace")?.or(given("ns")?),
            task: given("task")?,
            status: given("status")?,
            from_us: query.time_us("from")?,
            to_us: query.time_us("to")?,
            page: page(&query, MESSAGES_DEFAULT, beyond)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_is_clamped_and_what_is_no_number_counts_as_not_given() {
        for (query, limit, offset) in [
            ("", 200, 0),
            ("limit=5&offset=10000", 5, 10_000),
            ("limit=5000", 1000, 0),
            ("limit=99999999999&offset=x", 1000, 0),
            ("limit=many", 200, 0),
            ("limit=0", 0, 0),
        ] {
            assert_eq!(MessageQuery::parse(Some(query)).expect(query).page, Page { limit, offset }, "{query}");
        }
    }

    #[test]
    fn what_cannot_be_served_is_named() {
        for (query, expected) in [
            ("limit=-1", "`limit` must be a non-negative integer"),
            ("offset=-1", "`offset` must be a non-negative integer"),
            ("offset=10001", "`offset` must be at most 10000; for older messages, narrow"),
            ("from=yesterday", "`from` must be a time such as"),
            ("queue=a&queue=b", "the query parameter `queue` is given more than once"),
        ] {
            let error = MessageQuery::parse(Some(query)).expect_err(query).to_string();
            assert!(error.starts_with(expected), "{query}: {error}");
        }
    }

    #[test]
    fn empty_filters_do_not_filter_except_for_the_partition() {
        let query = MessageQuery::parse(Some("queue=&partition=&ns=n&task=&status=&from=&to=1970-01-02"));
        let query = query.expect("a query");
        assert_eq!((query.queue, query.partition, query.status), (None, Some("".into()), None));
        assert_eq!((query.namespace, query.task), (Some("n".into()), None));
        assert_eq!((query.from_us, query.to_us), (None, Some(86_400_000_000)));
    }
}
