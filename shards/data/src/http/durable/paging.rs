//! Pages of listings.
//!
//! Where the published clients send an `offset`, it is limited. The other listings continue after a value: the answer
//! has the next page in its `Link` header.

use std::str::FromStr;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use queen_model::{groups::PartitionPageKey, trace::Page};
use queen_wire::{body::BodyError, json::write::member, target::Query};

use crate::shard::error::ApiError;

/// The largest `offset`.
const OFFSET_MAX: u64 = 10_000;

/// What is percent-encoded in a link: all but the unreserved characters of RFC 3986.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// A number in the query. Text that is not a number counts as absent, as the published clients expect of listings.
/// The header `x-queen-ignored` names it.
pub(super) fn number<N: FromStr>(query: &Query<'_>, parameter: &'static str) -> Result<Option<N>, ApiError> {
    Ok(query.once(parameter).map_err(ApiError::bad_request)?.and_then(|text| text.parse().ok()))
}

/// The `limit` of a list of locks or timers: 100 if there is none, and from 1 to 1,000.
pub(super) fn rows_wanted(query: &Query<'_>) -> Result<u32, BodyError> {
    let limit = query.once("limit")?.and_then(|text| text.parse::<i64>().ok());
    Ok(limit.map_or(100, |limit| limit.clamp(1, 1000) as u32))
}

/// The `limit` in the query: `default` if there is none, and from 1 to `max`.
pub(super) fn limit(query: &Query<'_>, default: u32, max: u32) -> Result<u32, ApiError> {
    Ok(number(query, "limit")?.map_or(default, |limit: u64| limit.clamp(1, max.into()) as u32))
}

/// The page that `limit` and `offset` in the query name.
pub(super) fn page(query: &Query<'_>, default: u32, max: u32) -> Result<Page, ApiError> {
    let offset = number(query, "offset")?.unwrap_or(0_u64);
    if offset > OFFSET_MAX {
        return Err(ApiError::bad_request(format!("`offset` must be at most {OFFSET_MAX}")));
    }
    Ok(Page { offset: offset as u32, limit: limit(query, default, max)? })
}

/// Appends the member `pagination`.
pub(super) fn append_pagination(body: &mut Vec<u8>, page: Page) {
    member(body, "pagination").object(|body| {
        member(body, "limit").number(page.limit.into());
        member(body, "offset").number(page.offset.into());
    });
}

/// The place after which a page of partitions begins: `after` in the query, or the beginning.
pub(super) fn place(query: &Query<'_>) -> Result<PartitionPageKey, ApiError> {
    let Some(after) = query.once("after").map_err(ApiError::bad_request)? else {
        return Ok(PartitionPageKey::default());
    };
    let parts = after.split_once(':').and_then(|(number, queue)| Some((number.parse::<i64>().ok()?, queue)));
    match parts {
        Some((number, queue)) if number >= 0 => {
            Ok(PartitionPageKey { queue: queue.into(), partition: number.unsigned_abs() })
        }
        _ => Err(ApiError::bad_request("`after` must come from the `Link` header of the previous page")),
    }
}

/// The header line with the next page. `query` is the query of this page without `after`.
pub(super) fn link_to_next(query: &str, next: &PartitionPageKey) -> String {
    let queue = utf8_percent_encode(&next.queue, ESCAPED);
    format!("\r\nlink: <?{query}&after={}:{queue}>; rel=\"next\"", next.partition)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_link_to_the_next_page_names_its_place() {
        for queue in ["jobs", "a b/c:é&x=\"%>"] {
            let next = PartitionPageKey { queue: queue.into(), partition: 7 };
            let line = link_to_next("limit=2", &next);
            let query = line.strip_prefix("\r\nlink: <?").and_then(|line| line.strip_suffix(">; rel=\"next\""));
            let query = Query::new(query);
            assert_eq!((limit(&query, 5, 9), place(&query)), (Ok(2), Ok(next)), "{line}");
        }
        let line = link_to_next("limit=2", &PartitionPageKey { queue: "a-._~+é".into(), partition: 7 });
        assert_eq!(line, "\r\nlink: <?limit=2&after=7:a-._~%2B%C3%A9>; rel=\"next\"");
        assert_eq!(place(&Query::new(Some("limit=2"))), Ok(PartitionPageKey::default()));
        for after in ["", "jobs", "-1:jobs", "9223372036854775808:jobs"] {
            assert!(place(&Query::new(Some(&format!("after={after}")))).is_err(), "{after}");
        }
    }

    #[test]
    fn a_page_is_limited() {
        let page = |query| page(&Query::new(Some(query)), 50, 1000).map(|page| (page.limit, page.offset));
        assert_eq!(page(""), Ok((50, 0)));
        assert_eq!(page("limit=x&offset=-1"), Ok((50, 0)));
        assert_eq!(page("limit=5000&offset=10000"), Ok((1000, 10_000)));
        assert_eq!(page("limit=0"), Ok((1, 0)));
        assert!(page("offset=10001").is_err());
    }
}
