//! Parsing that all bodies share: walking over the members of the one object, and reading a member that is a name, a
//! string or a list.
//!
//! The reader of a member returns two nested results. An outer error means that the body is not JSON, and ends the
//! walk. An inner error means that the member's value is invalid. It is kept until the end of the body: a later
//! duplicate of the member may replace it, and invalid JSON after it is reported first.

use std::borrow::Cow;

use queen_sla::Target;

use super::{BodyError, Context, ITEMS_MAX};
use crate::json::{JsonError, RawString, Scanner};
use crate::name::{self, NameError};

/// The value of a member: `None` if absent or null.
pub(crate) type Member<T> = Result<Option<T>, BodyError>;

/// Parses a body that is one JSON object. Calls `object` at its first byte, with the deepest nesting that is allowed;
/// `object` must read all of it.
pub(crate) fn body<'a, T>(
    body: &'a [u8],
    context: impl Context,
    object: impl FnOnce(&mut Scanner<'a>, u32) -> Result<Result<T, BodyError>, JsonError> + Send,
) -> Result<T, BodyError> {
    scan(body, &context, |scanner, depth_max| {
        if scanner.peek() == Some(b'{') {
            return object(scanner, depth_max);
        }
        // Either this is not JSON, or it is not an object.
        scanner.value(depth_max)?;
        Ok(Err(BodyError::NotAnObject))
    })?
}

/// Parses a body that is any one value, and tells the caller which members were ignored. In sliced work this may pause.
pub(crate) fn scan<'a, T>(
    body: &'a [u8],
    context: &impl Context,
    value: impl FnOnce(&mut Scanner<'a>, u32) -> Result<T, JsonError> + Send,
) -> Result<T, JsonError> {
    let depth_max = context.depth_max();
    let (read, ignored) = queen_coop::pausable(|| {
        let mut scanner = Scanner::of_body(body)?;
        let read = value(&mut scanner, depth_max)?;
        scanner.end().map(|()| (read, scanner.take_ignored()))
    })?;
    if let Some(names) = ignored {
        context.members_ignored(&names);
    }
    Ok(read)
}

/// Walks over the members of the object that begins here. `member` returns false for an unknown key, whose value is
/// then checked and ignored.
pub(crate) fn members<'a>(
    scanner: &mut Scanner<'a>,
    depth_max: u32,
    mut member: impl FnMut(&mut Scanner<'a>, RawString<'a>) -> Result<bool, JsonError>,
) -> Result<(), JsonError> {
    scanner.members(|scanner, key| if member(scanner, key)? { Ok(()) } else { scanner.ignore(key, depth_max) })
}

/// [`members`] with an arm for each known key, as in a `match`. In an arm, `$field` is the member's name, for its errors,
/// and `$key` the key as it was sent. The arm `else` gets all other keys, and says whether it has read the value.
macro_rules! match_members {
    (
        $scanner:ident, $depth_max:ident,
        |$field:ident $(, $key:ident)?| { $($name:expr => $read:expr,)+ $(else => $other:expr,)? }
    ) => {
        $crate::body::fields::members($scanner, $depth_max, |$scanner, key| {
            $(let $key = key;)?
            $(
                let $field: &'static str = $name;
                if key.is($field) {
                    $read;
                    return Ok(true);
                }
            )+
            Ok(false $(|| $other)?)
        })
    };
}
pub(crate) use match_members;

/// Reads a member that is an object itself. An error in it names the member.
pub(crate) fn part<'a, T>(
    scanner: &mut Scanner<'a>,
    field: &'static str,
    depth_max: u32,
    object: impl FnOnce(&mut Scanner<'a>) -> Result<Result<T, BodyError>, JsonError>,
) -> Result<Member<T>, JsonError> {
    if scanner.peek() != Some(b'{') {
        return null_or(scanner, depth_max, || BodyError::wrong(field, "an object"));
    }
    Ok(object(scanner)?.map(Some).map_err(|fault| fault.of_part(field.into())))
}

/// Reads a member that is true or false.
pub(crate) fn boolean(
    scanner: &mut Scanner<'_>,
    field: &'static str,
    depth_max: u32,
) -> Result<Member<bool>, JsonError> {
    let span = scanner.value(depth_max)?;
    Ok(match scanner.text(span) {
        "true" => Ok(Some(true)),
        "false" => Ok(Some(false)),
        "null" => Ok(None),
        _ => Err(BodyError::wrong(field, "true or false")),
    })
}

/// Reads a member that is an integer of at least `minimum`.
pub(crate) fn integer(
    scanner: &mut Scanner<'_>,
    field: &'static str,
    depth_max: u32,
    minimum: Minimum,
) -> Result<Member<u64>, JsonError> {
    let span = scanner.value(depth_max)?;
    let text = scanner.text(span);
    if text == "null" {
        return Ok(Ok(None));
    }
    // Only digits are accepted, as in a query: no sign, and no decimal point even if the number is whole.
    Ok(match text.parse() {
        Ok(value) if value >= minimum as u64 => Ok(Some(value)),
        _ => Err(BodyError::Wrong { field: field.into(), expected: minimum.expected() }),
    })
}

/// The smallest value of an integer.
#[derive(Clone, Copy)]
pub(crate) enum Minimum {
    Zero,
    One,
}

impl Minimum {
    fn expected(self) -> &'static str {
        match self {
            Self::Zero => "a non-negative integer of at most 64 bits",
            Self::One => "an integer from 1 on, of at most 64 bits",
        }
    }
}

/// The value of a required member.
pub(crate) fn required<T>(member: Member<T>, field: &'static str, expected: &'static str) -> Result<T, BodyError> {
    member?.ok_or(BodyError::Missing { field: field.into(), expected })
}

/// Reads a member that is a string.
pub(crate) fn string<'a>(
    scanner: &mut Scanner<'a>,
    field: impl FnOnce() -> Cow<'static, str>,
    depth_max: u32,
) -> Result<Member<RawString<'a>>, JsonError> {
    if scanner.peek() == Some(b'"') {
        return Ok(Ok(Some(scanner.string()?)));
    }
    null_or(scanner, depth_max, || BodyError::Wrong { field: field(), expected: "a string" })
}

/// Reads a member that is the name of a queue, partition or group.
pub(crate) fn name<'a>(
    scanner: &mut Scanner<'a>,
    field: &'static str,
    depth_max: u32,
) -> Result<Member<Cow<'a, str>>, JsonError> {
    Ok(string(scanner, || field.into(), depth_max)?.and_then(|raw| {
        let Some(raw) = raw else { return Ok(None) };
        let lone = |_| BodyError::Name { field, fault: NameError::LoneSurrogate };
        let name = raw.decode().map_err(lone)?;
        name::check(field, &name)?;
        Ok(Some(name))
    }))
}

/// The consumer group of a body, which names it either as `group` or as `consumerGroup`.
pub(crate) fn group<T>(group: Member<T>, consumer_group: Member<T>) -> Member<T> {
    match (group?, consumer_group?) {
        (Some(_), Some(_)) => Err(BodyError::TwoGroups),
        (group, consumer_group) => Ok(group.or(consumer_group)),
    }
}

/// Reads a member that is a list of at most [`ITEMS_MAX`] objects and returns how many it has. Calls `element` with the
/// index of each object; `element` must read all of it.
pub(crate) fn list<'a>(
    scanner: &mut Scanner<'a>,
    field: &'static str,
    depth_max: u32,
    element: impl FnMut(&mut Scanner<'a>, usize) -> Result<Result<(), BodyError>, JsonError>,
) -> Result<Member<usize>, JsonError> {
    list_of(scanner, field, depth_max, ITEMS_MAX, element)
}

/// Reads a member that is a list of at most `max` objects, as [`list`] does.
pub(crate) fn list_of<'a>(
    scanner: &mut Scanner<'a>,
    field: &'static str,
    depth_max: u32,
    max: usize,
    mut element: impl FnMut(&mut Scanner<'a>, usize) -> Result<Result<(), BodyError>, JsonError>,
) -> Result<Member<usize>, JsonError> {
    if scanner.peek() != Some(b'[') {
        return null_or(scanner, depth_max, || BodyError::wrong(field, "an array"));
    }
    let (mut count, mut faults) = (0, Ok(()));
    scanner.elements(|scanner| {
        if count == max {
            faults = Err(BodyError::TooMany { field, max });
            return scanner.value(depth_max).map(drop);
        }
        let index = count;
        count += 1;
        if scanner.peek() == Some(b'{') {
            let result = element(scanner, index)?;
            faults = std::mem::replace(&mut faults, Ok(())).and(result);
        } else {
            scanner.value(depth_max)?;
            let result = Err(BodyError::wrong(format!("{field}[{index}]"), "an object"));
            faults = std::mem::replace(&mut faults, Ok(())).and(result);
        }
        Ok(())
    })?;
    Ok(faults.map(|()| Some(count)))
}

/// [`list_of`] that replaces the contents of `list` with what `object` reads. An error names its element.
pub(crate) fn collect<'a, T>(
    scanner: &mut Scanner<'a>,
    field: &'static str,
    depth_max: u32,
    max: usize,
    list: &mut Vec<T>,
    object: impl Fn(&mut Scanner<'a>, u32) -> Result<Result<T, BodyError>, JsonError>,
) -> Result<Member<usize>, JsonError> {
    list.clear();
    list_of(scanner, field, depth_max, max, |scanner, index| {
        let read = object(scanner, depth_max)?.map(|object| queen_coop::push(list, object));
        Ok(read.map_err(|fault| fault.of_part(format!("{field}[{index}]").into())))
    })
}

/// Skips a value that is not of the member's type. `None` for null; the error of `otherwise` for anything else.
pub(crate) fn null_or<T>(
    scanner: &mut Scanner<'_>,
    depth_max: u32,
    otherwise: impl FnOnce() -> BodyError,
) -> Result<Member<T>, JsonError> {
    let span = scanner.value(depth_max)?;
    Ok(if scanner.text(span) == "null" { Ok(None) } else { Err(otherwise()) })
}

/// Reads the queue option `sla`.
pub(crate) fn sla(
    scanner: &mut Scanner<'_>,
    field: &'static str,
    parse: fn(&str) -> Option<Target>,
    depth_max: u32,
) -> Result<Member<Target>, JsonError> {
    let wrong = || BodyError::Wrong { field: field.into(), expected: Target::EXPECTED };
    let text = string(scanner, || field.into(), depth_max)?.map_err(|_| wrong());
    Ok(text.and_then(|text| text.map(|text| parse(&text.decode_lossy()).ok_or_else(wrong)).transpose()))
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::Context;
    use crate::{body, durable};

    /// Notes the names of ignored members.
    #[derive(Default)]
    struct Noted(RefCell<Vec<String>>);

    impl Context for &Noted {
        fn depth_max(&self) -> u32 {
            8
        }

        fn members_ignored(&self, names: &[&str]) {
            self.0.borrow_mut().extend(names.iter().map(|name| (*name).to_owned()));
        }
    }

    #[test]
    fn every_unknown_member_is_reported_once_wherever_it_is() {
        type Parse = fn(&[u8], &Noted);
        let push: Parse = |body, noted| drop(body::parse_push(body, noted, &mut Vec::new()));
        let ack: Parse = |body, noted| drop(body::parse_ack(body, noted));
        let durable_push: Parse = |body, noted| drop(durable::parse_push(body, noted));
        let configure: Parse = |body, noted| drop(durable::parse_configure(body, noted));
        for (parse, body, expected) in [
            (push, r#"{"queue":"q","partiton":"p","other":1,"messages":[],"partiton":2}"#, "partiton, other"),
            (push, r#"{"queue":"q","messages":[{"payload":1},{"payload":2,"Payload":3}]}"#, "Payload"),
            (push, r#"{"quue":"q","messages":[]}"#, "quue"),
            (push, r#"{"queue":"q","messages":[{"payload":{"partiton":1}}]}"#, ""),
            (ack, r#"{"queue":"q","acks":[{"id":"a","statsu":"failed"}]}"#, "statsu"),
            (durable_push, r#"{"items":[{"queue":"q","payload":{"x":1},"transaction_id":"t"}]}"#, "transaction_id"),
            (durable_push, r#"{"items":[{"queue":"q","payload":{"queu":[{}]},"transactionId":"t"}]}"#, ""),
            (configure, r#"{"queue":"q","options":{"leasetime":5}}"#, "leasetime"),
            (configure, r#"{"queue":"q","leaseTime":5,"task":"t","options":{}}"#, "leaseTime"),
            (configure, r#"{"queue":"q","leaseTime":5,"options":null}"#, ""),
            (ack, r#"{"queue":"q","acks":[{"id":"a","status":"failed","error":"why"}]}"#, ""),
        ] {
            let noted = Noted::default();
            parse(body.as_bytes(), &noted);
            assert_eq!(noted.0.into_inner().join(", "), expected, "{body}");
        }
    }
}
