//! Errors in a request's body or query, worded for the client that sent it.

use std::borrow::Cow;

use crate::json::JsonError;
use crate::name::NameError;
use crate::target::TargetError;

/// Why a body or a query is refused. The response has status 400, the error code of the route, and the `Display` text,
/// which names the field and says what would be right.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BodyError {
    /// The body is not JSON.
    #[error("the body is not valid JSON: {0}")]
    Json(#[from] JsonError),
    /// The body is JSON, but not an object.
    #[error("the body must be a JSON object")]
    NotAnObject,
    /// A required field is absent or null.
    #[error("`{field}` is missing: it must be {expected}")]
    Missing {
        /// The field's name or path.
        field: Cow<'static, str>,
        /// What it must be.
        expected: &'static str,
    },
    /// A field or a parameter has an invalid value.
    #[error("`{field}` must be {expected}")]
    Wrong {
        /// The field's name or path.
        field: Cow<'static, str>,
        /// What it must be.
        expected: &'static str,
    },
    /// An invalid name.
    #[error("`{field}` {fault}")]
    Name {
        /// The field's name.
        field: &'static str,
        /// The rule that it breaks.
        fault: NameError,
    },
    /// An error in one part of a body.
    #[error("in `{part}`: {fault}")]
    In {
        /// The part's name, with its index where there are several.
        part: Cow<'static, str>,
        /// What is wrong in it.
        fault: Box<BodyError>,
    },
    /// More messages or acks than one call accepts.
    #[error("`{field}` has more than {max} elements")]
    TooMany {
        /// The array's name.
        field: &'static str,
        /// The maximum that the call accepts.
        max: usize,
    },
    /// An unknown option, where only known ones are accepted.
    #[error("unknown option `{name}`: the options are {known}")]
    UnknownOption {
        /// The option as it was sent.
        name: String,
        /// The options that exist.
        known: &'static str,
    },
    /// A member that looks like a condition, but is none. Ignoring it would allow what the client wants to prevent.
    #[error(
        "`{name}` is unknown, and nothing is written without a condition that it may stand for: did you mean `{meant}`?"
    )]
    UnknownCondition {
        /// The member as it was sent.
        name: String,
        /// The member that has this condition.
        meant: &'static str,
    },
    /// A body with both names of the consumer group.
    #[error("`group` and `consumerGroup` mean the same: only one of them may be given")]
    TwoGroups,
    /// A query parameter given twice.
    #[error("the query parameter `{parameter}` is given more than once")]
    Repeated {
        /// The parameter's name.
        parameter: &'static str,
    },
    /// A query parameter that cannot be percent-decoded.
    #[error("the query parameter `{parameter}` {fault}")]
    Encoding {
        /// The parameter's name, as it was sent.
        parameter: String,
        /// What is wrong with it.
        fault: TargetError,
    },
    /// A name in the path that cannot be percent-decoded.
    #[error("`{field}` in the path {fault}")]
    Segment {
        /// What the segment names.
        field: &'static str,
        /// What is wrong with it.
        fault: TargetError,
    },
}

impl BodyError {
    pub(crate) fn wrong(field: impl Into<Cow<'static, str>>, expected: &'static str) -> Self {
        Self::Wrong { field: field.into(), expected }
    }

    /// The same error, with the name of the part in which it was found.
    pub(crate) fn of_part(self, part: Cow<'static, str>) -> Self {
        Self::In { part, fault: Box::new(self) }
    }
}
