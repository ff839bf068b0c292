//! How requests name the error of dead letters, and the query of the route that counts letters by error.

use std::{borrow::Cow, fmt, str::FromStr};

use sha2::{Digest as _, Sha256};

use crate::{body::BodyError, name, target::Query};

/// The id of an error: the first half of the SHA-256 of its text. It is written as 32 hex digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ErrorId(pub [u8; 16]);

impl ErrorId {
    /// The id of this text.
    #[must_use]
    pub fn of(text: &str) -> Self {
        let digest = Sha256::digest(text);
        Self(std::array::from_fn(|at| digest[at]))
    }
}

impl FromStr for ErrorId {
    type Err = BodyError;

    fn from_str(text: &str) -> Result<Self, BodyError> {
        let number = u128::from_str_radix(text, 16).ok().filter(|_| text.len() == 32 && !text.starts_with('+'));
        let wrong = || BodyError::wrong("errorId", "32 hex digits, as in the counts of dead letters by error");
        number.map(|number| Self(number.to_be_bytes())).ok_or_else(wrong)
    }
}

impl fmt::Display for ErrorId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

/// Which dead letters to count by error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ErrorQuery<'a> {
    /// Their queue.
    pub queue: Cow<'a, str>,
    /// Only those of this partition.
    pub partition: Option<Cow<'a, str>>,
    /// Only those of this consumer group.
    pub group: Option<Cow<'a, str>>,
    /// Only those with this error.
    pub error: Option<ErrorId>,
    /// The `next` of the answer before.
    pub after: Option<Cow<'a, str>>,
}

impl<'a> ErrorQuery<'a> {
    /// Parses the query. Unknown parameters are ignored.
    ///
    /// # Errors
    /// [`BodyError`] with the parameter's name: one that is given twice, invalid, or cannot be decoded, or a missing `queue`.
    pub fn parse(query: Option<&'a str>) -> Result<Self, BodyError> {
        let query = Query::new(query);
        let missing = BodyError::Missing { field: "queue".into(), expected: "a query parameter with the queue's name" };
        let (queue, partition, group) =
            (query.once("queue")?.ok_or(missing)?, query.once("partition")?, query.group()?);
        name::check_queue("queue", &queue)?;
        name::check_partition("partition", partition.as_deref().unwrap_or_default())?;
        name::check_partition("consumerGroup", group.as_deref().unwrap_or_default())?;
        let error = query.once("errorId")?.map(|id| id.parse()).transpose()?;
        Ok(Self { queue, partition, group, error, after: query.once("after")? })
    }
}
