//! The body of a lease extension: `{"seconds"?: …}`, or nothing.

use super::SECONDS_MAX;
use crate::body::{BodyError, Context, fields};
use crate::json;

/// The length of an extension without `seconds`, in seconds.
pub const EXTEND_DEFAULT_S: u64 = 60;

/// Reads the length of an extension in seconds: 1 to [`SECONDS_MAX`], or [`EXTEND_DEFAULT_S`] if the body names none. The
/// number may be in quotes, and a fraction is rounded up.
///
/// # Errors
/// [`BodyError`] if the body is neither empty nor an object, or `seconds` is no number.
pub fn parse_extend(body: &[u8], context: impl Context) -> Result<u64, BodyError> {
    if json::is_blank(body) {
        return Ok(EXTEND_DEFAULT_S);
    }
    fields::body(body, context, |scanner, depth_max| {
        let mut seconds = "null";
        fields::match_members!(scanner, depth_max, |field| {
            "seconds" => {
                let span = scanner.value(depth_max)?;
                seconds = scanner.text(span);
            },
        })?;
        Ok(match seconds.trim_matches('"').parse::<f64>() {
            Ok(seconds) if !seconds.is_nan() => Ok((seconds.ceil() as i64).clamp(1, SECONDS_MAX).unsigned_abs()),
            _ if seconds == "null" => Ok(EXTEND_DEFAULT_S),
            _ => Err(BodyError::wrong("seconds", "a number")),
        })
    })
}

#[cfg(test)]
mod tests {
    use super::parse_extend;

    #[test]
    fn an_extension_is_a_minute_unless_the_body_has_seconds() {
        for (body, expected) in [
            (r#"{"seconds":120}"#, Some(120)),
            (r#" {"x":[{}],"seconds":1} "#, Some(1)),
            (r#"{"seconds":0}"#, Some(1)),
            (r#"{"seconds":-5}"#, Some(1)),
            (r#"{"seconds":9000000000}"#, Some(2_147_483_647)),
            (r#"{"seconds":"120"}"#, Some(120)),
            (r#"{"seconds":1.5}"#, Some(2)),
            (r#"{"seconds":null}"#, Some(60)),
            ("{}", Some(60)),
            ("", Some(60)),
            (r#"{"seconds":"2m"}"#, None),
            ("[120]", None),
            (r#"{"seconds":120"#, None),
        ] {
            assert_eq!(parse_extend(body.as_bytes(), 8).ok(), expected, "{body}");
        }
    }
}
