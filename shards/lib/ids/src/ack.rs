//! The words of an ephemeral ack, which the engine and the protocol between brokers share.

/// The consumer's status for a delivery.
#[derive(Copy, Clone, Eq, PartialEq, Debug)]
pub enum AckStatus {
    /// The consumer has processed the message.
    Completed,
    /// The message is to be delivered again.
    Retry,
    /// The same, but nobody has read it, so this delivery does not count as an attempt.
    Unread,
}

impl AckStatus {
    /// Parses an ack's status. `None`, `completed`, `success`, `acked` and `ok` complete the message, in any letter
    /// case; any other word makes it available again, and `unread` does so without using up an attempt.
    pub fn from_word(word: Option<&str>) -> Self {
        let completes =
            |word: &str| ["completed", "success", "acked", "ok"].iter().any(|it| it.eq_ignore_ascii_case(word));
        match word {
            Some(word) if word.eq_ignore_ascii_case("unread") => Self::Unread,
            Some(word) if !completes(word) => Self::Retry,
            _ => Self::Completed,
        }
    }
}

/// The outcome of an ack.
#[derive(Copy, Clone, Eq, PartialEq, Debug)]
pub enum AckOutcome {
    /// The message is consumed for the group, or was dropped after its last attempt.
    Acked,
    /// The message is available again.
    Redelivered,
    /// The id is from another run of the engine.
    Stale,
    /// There is no such lease.
    Unknown,
}

impl AckOutcome {
    /// The word for it in responses.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Acked => "acked",
            Self::Redelivered => "redelivered",
            Self::Stale => "stale",
            Self::Unknown => "unknown",
        }
    }
}
