//! The body of a trace: `{"partitionId", "transactionId", "data", "consumerGroup"?, "traceNames"?, "eventType"?}`.

use std::borrow::Cow;

use super::text;
use crate::body::fields::{self, Member, required};
use crate::body::{BodyError, Context, Span};
use crate::json::{JsonError, Scanner};
use crate::name::{self, NameError};

/// The longest `data` of a trace, in bytes.
pub const TRACE_BYTES_MAX: usize = 65_536;

/// The maximum number of names of a trace.
pub const TRACE_NAMES_MAX: usize = 10;

/// What a consumer reports about a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceBody<'a> {
    /// The id of the message's partition, as it was sent.
    pub partition_id: Cow<'a, str>,
    /// The message's transaction id.
    pub transaction_id: Cow<'a, str>,
    /// The consumer group.
    pub group: Option<Cow<'a, str>>,
    /// The type of the event: `info` if the body names none.
    pub event: Cow<'a, str>,
    /// Names under which the trace can be found.
    pub names: Vec<Cow<'a, str>>,
    /// Where its data is in the body.
    pub data: Span,
}

/// Reads the body of a trace.
///
/// # Errors
/// [`BodyError`] if a required member is absent, or if a member is invalid or too long.
pub fn parse_trace(body: &[u8], context: impl Context) -> Result<TraceBody<'_>, BodyError> {
    fields::body(body, context, |scanner, depth_max| {
        let (mut partition_id, mut transaction_id, mut group, mut event) = (Ok(None), Ok(None), Ok(None), Ok(None));
        let (mut trace_names, mut data) = (Ok(None), None);
        fields::match_members!(scanner, depth_max, |field| {
            "partitionId" => partition_id = text(scanner, field, depth_max, name::check_partition)?,
            "transactionId" => transaction_id = text(scanner, field, depth_max, name::check_transaction_id)?,
            "consumerGroup" => group = text(scanner, field, depth_max, name::check_partition)?,
            "eventType" => event = text(scanner, field, depth_max, name::check_partition)?,
            "traceNames" => trace_names = names(scanner, depth_max)?,
            "data" => data = Some(scanner.value(depth_max)?),
        })?;
        Ok((|| {
            let data: Span = required(Ok(data), "data", "any JSON value")?.into();
            if std::ops::Range::from(data).len() > TRACE_BYTES_MAX {
                return Err(BodyError::wrong("data", "at most 65536 bytes long"));
            }
            Ok(TraceBody {
                partition_id: required(partition_id, "partitionId", "a string")?,
                transaction_id: required(transaction_id, "transactionId", "a string")?,
                group: group?,
                event: event?.unwrap_or(Cow::Borrowed("info")),
                names: trace_names?.unwrap_or_default(),
                data,
            })
        })())
    })
}

/// Reads the names: an array of strings, or one string.
fn names<'a>(scanner: &mut Scanner<'a>, depth_max: u32) -> Result<Member<Vec<Cow<'a, str>>>, JsonError> {
    const FIELD: &str = "traceNames";
    if scanner.peek() != Some(b'[') {
        return Ok(text(scanner, FIELD, depth_max, name::check_partition)?.map(|name| name.map(|name| vec![name])));
    }
    let (mut names, mut faults) = (Vec::new(), Ok(()));
    scanner.elements(|scanner| {
        let name = text(scanner, FIELD, depth_max, name::check_partition)?;
        if faults.is_ok() {
            faults = match name {
                Ok(_) if names.len() == TRACE_NAMES_MAX => {
                    Err(BodyError::TooMany { field: FIELD, max: TRACE_NAMES_MAX })
                }
                Ok(Some(name)) => {
                    names.push(name);
                    Ok(())
                }
                Ok(None) => Err(BodyError::Name { field: FIELD, fault: NameError::Empty }),
                Err(fault) => Err(fault),
            };
        }
        Ok(())
    })?;
    Ok(faults.map(|()| Some(names)))
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::parse_trace;

    #[test]
    fn a_trace_has_defaults_and_keeps_its_data() {
        let body = r#"{"partitionId":"p","transactionId":"","data": { "a" : 1.50 } }"#;
        let trace = parse_trace(body.as_bytes(), 8).expect("a trace");
        assert_eq!((&*trace.partition_id, &*trace.transaction_id, &*trace.event), ("p", "", "info"));
        assert_eq!((trace.group, trace.names.len()), (None, 0));
        assert_eq!(&body[Range::from(trace.data)], r#"{ "a" : 1.50 }"#);
    }

    #[test]
    fn names_are_an_array_or_one_string() {
        let names = |names: &str| {
            let body = format!(r#"{{"partitionId":"p","transactionId":"t","data":null,"traceNames":{names}}}"#);
            parse_trace(body.as_bytes(), 8).map(|trace| trace.names.concat()).map_err(|fault| fault.to_string())
        };
        assert_eq!(names(r#""one""#), Ok("one".into()));
        assert_eq!(names(r#"["one","two"]"#), Ok("onetwo".into()));
        assert_eq!(names("null"), Ok(String::new()));
        assert_eq!(
            names(&format!("[{}]", ["\"a\""; 11].join(","))),
            Err("`traceNames` has more than 10 elements".into())
        );
        assert_eq!(names("[7]"), Err("`traceNames` must be a string".into()));
        assert_eq!(names("[null]"), Err("`traceNames` is empty".into()));
    }

    #[test]
    fn missing_and_long_members_are_refused() {
        let members = [r#""partitionId":"p""#, r#""transactionId":"t""#, r#""data":1"#];
        for left_out in 0..3 {
            let given: Vec<_> = (0..3).filter(|&at| at != left_out).map(|at| members[at]).collect();
            assert!(parse_trace(format!("{{{}}}", given.join(",")).as_bytes(), 8).is_err());
        }
        let body = |length| format!(r#"{{"partitionId":"p","transactionId":"t","data":"{}"}}"#, "x".repeat(length));
        assert!(parse_trace(body(65_534).as_bytes(), 8).is_ok());
        assert!(parse_trace(body(65_535).as_bytes(), 8).is_err());
    }
}
