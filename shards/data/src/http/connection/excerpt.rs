//! Finds the queue that a slow request has named. Handlers do not report it, because all fast requests would pay for that.

use std::fmt;

use queen_wire::{
    http::Request,
    target::{Query, decode_segment},
};
use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};

use crate::http::routes::{Route, Tag};

/// How much of a body is searched. Clients name the queue before they send payloads.
const BODY_BYTES_MAX: usize = 384;

/// The longest path and query that are searched.
const TARGET_BYTES_MAX: usize = 1024;

/// The members of bodies that list items, each with a queue.
const LISTS: [&str; 5] = ["items", "pushes", "requests", "entries", "operations"];

/// The part of a request that names its queue: the beginning of its body, or else its path and query.
#[derive(Default)]
pub(super) struct Excerpt {
    bytes: Vec<u8>,
    is_body: bool,
}

impl Excerpt {
    /// Copies from another request, into the same memory.
    pub(super) fn set(&mut self, route: Route, request: &Request<'_>) {
        self.bytes.clear();
        self.is_body = !request.body.is_empty() && !route.has(Tag::QueueInPath);
        let query = request.query.unwrap_or_default();
        if self.is_body {
            self.bytes.extend_from_slice(&request.body[..request.body.len().min(BODY_BYTES_MAX)]);
        } else if request.path.len() + query.len() < TARGET_BYTES_MAX {
            self.bytes.reserve_exact(request.path.len() + 1 + query.len());
            [request.path, "?", query].iter().for_each(|text| self.bytes.extend_from_slice(text.as_bytes()));
        }
    }

    /// The first queue that it names.
    pub(super) fn queue(&self, route: Route) -> Option<Box<str>> {
        if self.is_body {
            let mut queue = None;
            // An error is normal: the excerpt ends in the middle of the body.
            let _cut_off = FirstQueue(&mut queue).deserialize(&mut serde_json::Deserializer::from_slice(&self.bytes));
            return queue;
        }
        let (path, query) = str::from_utf8(&self.bytes).ok()?.split_once('?')?;
        let pattern = route.row().paths.first().copied().unwrap_or_default();
        match pattern.split('/').zip(path.split('/')).find(|(name, _)| *name == ":queue") {
            Some((_, segment)) => decode_segment(segment).ok().map(Into::into),
            None => Query::new(Some(query)).once("queue").ok()?.map(Into::into),
        }
    }
}

/// Looks for the member `queue` in an object, and in the items that it lists.
struct FirstQueue<'q>(&'q mut Option<Box<str>>);

impl<'de> DeserializeSeed<'de> for FirstQueue<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        json.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for FirstQueue<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object or an array")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<(), A::Error> {
        while self.0.is_none()
            && let Some(name) = members.next_key::<String>()?
        {
            match name.as_str() {
                "queue" => *self.0 = members.next_value()?,
                name if LISTS.contains(&name) => members.next_value_seed(FirstQueue(self.0))?,
                _ => drop(members.next_value::<IgnoredAny>()?),
            }
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        while self.0.is_none() && items.next_element_seed(FirstQueue(self.0))?.is_some() {}
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue(route: Route, text: &str) -> Option<Box<str>> {
        Excerpt { bytes: text.into(), is_body: !text.starts_with('/') }.queue(route)
    }

    #[test]
    fn the_queue_is_found_in_a_path_a_query_and_the_beginning_of_a_body() {
        for (route, text) in [
            (Route::DurablePop, "/api/v1/pop/queue/a%22b/partition/p?batch=1"),
            (Route::Pop, "/api/v1/ephemeral/pop?batch=1&queue=a%22b"),
            (Route::Push, r#"{"queue":"a\"b","messages":[{"payl"#),
            (Route::DurablePush, r#"{"items":[{"payload":{"queue":"no"},"queue":"a\"b"},{"queue":"second"}]}"#),
        ] {
            assert_eq!(queue(route, text).as_deref(), Some("a\"b"), "{text}");
        }
    }

    #[test]
    fn a_name_that_is_cut_off_or_in_a_payload_is_not_taken() {
        for text in [r#"{"queue":"ord"#, r#"{"messages":[{"payload":{"queue":"no"}}]"#, "[1]", "", "/api/v1/pop?"] {
            assert_eq!(queue(Route::DurablePop, text), None, "{text}");
        }
    }
}
