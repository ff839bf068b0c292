//! The list of operations in a call on keys, locks or timers: `{"operations": [operation, …]}`, or the array alone.
//!
//! This finds the members of each operation, whatever their order. What they must be depends on the operation, and is
//! checked afterwards.

use std::borrow::Cow;

use crate::body::{Context, fields};
use crate::json::{JsonError, RawString, Scanner};

/// The members of an operation, as JSON text.
pub(super) trait Members<'a>: Default {
    /// The most operations of a call.
    const OPS_MAX: usize;

    /// Where the member with this name belongs. `None` if it is ignored.
    fn member(&mut self, name: Cow<'a, str>) -> Option<&mut Option<&'a str>>;

    /// Reads the next value. `None` if it is not an object.
    fn read(scanner: &mut Scanner<'a>, depth_max: u32) -> Result<Option<Self>, JsonError> {
        if scanner.peek() != Some(b'{') {
            return scanner.value(depth_max).map(|_| None);
        }
        let mut members = Self::default();
        fields::members(scanner, depth_max, |scanner, key| {
            let Some(member) = members.member(key.decode_lossy()) else { return Ok(false) };
            let span = scanner.value(depth_max)?;
            *member = Some(scanner.text(span)).filter(|json| *json != "null");
            Ok(true)
        })?;
        Ok(Some(members))
    }
}

/// The operations of a call, whose members are found.
#[derive(Debug, Default)]
pub(super) struct Operations<M> {
    /// The first [`Members::OPS_MAX`] of them. `None` for elements that are not objects.
    pub(super) ops: Vec<Option<M>>,
    pub(super) count: usize,
}

impl<'a, M: Members<'a>> Operations<M> {
    /// Reads a whole body. The error is a sentence for the client.
    pub(super) fn of_body(body: &'a [u8], context: &impl Context) -> Result<Self, String> {
        let read = fields::scan(body, context, |scanner, depth_max| {
            let mut list = None;
            if scanner.peek() == Some(b'{') {
                fields::match_members!(scanner, depth_max, |field| {
                    "operations" => list = Self::read(scanner, depth_max)?,
                })?;
            } else {
                list = Self::read(scanner, depth_max)?;
            }
            Ok(list)
        });
        let list = read.map_err(|fault| format!("the body is not valid JSON: {fault}"))?;
        list.ok_or_else(|| "the body must be an array of operations, or {\"operations\":[…]}".to_owned())
    }

    /// Reads the next value. `None` if it is not an array.
    pub(super) fn read(scanner: &mut Scanner<'a>, depth_max: u32) -> Result<Option<Self>, JsonError> {
        if scanner.peek() != Some(b'[') {
            return scanner.value(depth_max).map(|_| None);
        }
        let mut list = Self::default();
        scanner.elements(|scanner| {
            list.count += 1;
            if list.count > M::OPS_MAX {
                return scanner.value(depth_max).map(drop);
            }
            list.ops.push(M::read(scanner, depth_max)?);
            Ok(())
        })?;
        Ok(Some(list))
    }

    /// Says so if there are too many.
    pub(super) fn excess(&self) -> Option<String> {
        (self.count > M::OPS_MAX)
            .then(|| format!("the call has {} operations, and may have {}", self.count, M::OPS_MAX))
    }
}

/// A string, if the value is one and consists of characters.
pub(super) fn text(json: &str) -> Option<Cow<'_, str>> {
    RawString::of(json)?.decode().ok()
}

/// An element that occurs twice.
pub(super) fn repeated<T: Ord + Copy>(mut elements: Vec<T>) -> Option<T> {
    elements.sort_unstable();
    elements.array_windows().find(|[one, next]| one == next).map(|[twice, _]| *twice)
}
