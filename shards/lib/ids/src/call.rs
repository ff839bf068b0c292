//! What brokers tell each other about a call: a message whose sender waits for a reply.

/// What the owner of a call's queue knows of the call.
#[derive(Copy, Clone, Debug, Default, Eq, PartialEq)]
pub struct CallTerms {
    /// Tells it from all other calls, also from those with the same inbox.
    pub id: u64,
    /// For how long after the push its caller waits.
    pub wait_ms: u32,
    /// Whether its message leaves the queue when it ends.
    pub has_deadline: bool,
    /// Whether it is refused if the queue has no worker.
    pub fails_fast: bool,
}

impl CallTerms {
    /// The size of the binary form, which brokers exchange.
    pub const BYTES: usize = 13;

    /// The id and the wait in big-endian order, and a byte of flags.
    #[must_use]
    pub fn to_bytes(self) -> [u8; Self::BYTES] {
        let mut bytes = [u8::from(self.has_deadline) | u8::from(self.fails_fast) << 1; Self::BYTES];
        bytes[..8].copy_from_slice(&self.id.to_be_bytes());
        bytes[8..12].copy_from_slice(&self.wait_ms.to_be_bytes());
        bytes
    }

    /// Unknown flags are ignored.
    #[must_use]
    pub const fn from_bytes([id @ .., a, b, c, d, flags]: [u8; Self::BYTES]) -> Self {
        let (id, wait_ms) = (u64::from_be_bytes(id), u32::from_be_bytes([a, b, c, d]));
        Self { id, wait_ms, has_deadline: flags & 1 != 0, fails_fast: flags & 2 != 0 }
    }
}

/// Why a call has ended without a reply.
#[derive(Copy, Clone, Debug, Eq, PartialEq)]
pub enum NoReplyReason {
    /// The time is over.
    Timeout,
    /// The worker says that its handler has failed.
    HandlerFailed,
    /// The reply was too large, or could not be encoded.
    ReplyRefused,
    /// The message was dropped before any delivery, or its last attempt was acked as failed.
    Dropped,
    /// The queue is overloaded, and it would have missed its deadline. It did not run.
    TooLate,
    /// It fails fast, and its queue has no worker. It did not run.
    NoWorker,
    /// The caller's broker has stopped.
    BrokerStopped,
    /// The caller has cancelled it.
    Cancelled,
}

impl NoReplyReason {
    /// All of them, in their order.
    pub const ALL: [Self; 8] = [
        Self::Timeout,
        Self::HandlerFailed,
        Self::ReplyRefused,
        Self::Dropped,
        Self::TooLate,
        Self::NoWorker,
        Self::BrokerStopped,
        Self::Cancelled,
    ];

    /// The word that clients and other brokers get.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Timeout => "timeout",
            Self::HandlerFailed => "handler_failed",
            Self::ReplyRefused => "reply_refused",
            Self::Dropped => "dropped",
            Self::TooLate => "too_late",
            Self::NoWorker => "no_worker",
            Self::BrokerStopped => "broker_stopped",
            Self::Cancelled => "cancelled",
        }
    }

    /// The one with this word.
    #[must_use]
    pub fn from_word(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|reason| reason.as_str() == word)
    }
}
