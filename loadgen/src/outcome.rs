//! The outcome of a run.

use std::{collections::BTreeMap, ops::AddAssign, time::Duration};

use hdrhistogram::Histogram;

/// What a run measured and what its checks found.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The length of the measured part, which begins after the warm-up.
    pub measured: Duration,
    /// Messages sent that were due in the measured part. For `request-reply`: requests. For `pop`: the same as
    /// `received`.
    pub sent: u64,
    /// Messages received that were due in the measured part, no matter when they arrived. For `request-reply`: replies.
    /// For `push`, which has no consumers: messages that the broker accepted.
    pub received: u64,
    /// Messages received during the measured part, no matter when they were due.
    pub done: u64,
    /// Messages that were due in the measured part and never sent.
    pub unsent: u64,
    /// Requests that failed at a broker of a cluster and were sent again, by cause as in `errors`.
    pub retries: BTreeMap<String, u64>,
    /// What the protocol allows after those failures. It is not in `findings`.
    pub tolerated: Findings,
    /// The longest time without service.
    pub gap: Option<Gap>,
    /// How the load generator itself has kept up.
    pub strain: Strain,
    /// Requests that failed in the measured part or after it, by cause: an error code of the broker, the `reason` of a
    /// pipelined call, or one of these words.
    ///
    /// | word | cause |
    /// |---|---|
    /// | `timeout` | no answer within 30 seconds, in addition to the time that a pop waits in the broker |
    /// | `timeout` | with a deadline: no reply within it |
    /// | `late_reply` | a reply after the deadline, which counts from when its call was due |
    /// | `disconnected`, `garbled` | the broker closed the connection, or violated its protocol |
    /// | `not_connected` | an attempt to reopen a lost connection failed; attempts go on until the end |
    /// | `not_sent` | due before the end, but no connection was free for it within ten seconds after the end |
    /// | `unanswered` | sent, but not answered before the run gave up |
    /// | `empty` | a pop of the `pop` scenario timed out without a message: the queue was not filled fast enough |
    /// | `short_push` | the broker accepted a different number of messages than a push had |
    /// | `wrong_reply`, `no_reply_to`, `no_lease`, `unexpected_message` | an answer of the wrong kind |
    pub errors: BTreeMap<String, u64>,
    /// Requests that failed before the measured part, by cause as in `errors`.
    pub warmup_errors: BTreeMap<String, u64>,
    /// What the brokers have said about these causes. It also has causes that cost no request, such as a connection that
    /// one broker refused and the next one took.
    pub reasons: BTreeMap<String, Vec<String>>,
    /// Messages that went to a broker's spool, over the whole run.
    pub buffered: u64,
    /// Those of them that had not come out of it when the run gave up. They are not in `findings`.
    pub still_buffered: u64,
    /// Whether the run gave up on its missing messages although the broker had not said that it has no more.
    pub ended_in_silence: bool,
    /// The figures of each of the [plan's brokers](crate::Plan::brokers). Empty if there is only one.
    pub brokers: Vec<BrokerOutcome>,
    /// The result of the checks over the whole run, including the warm-up and the wait for the last messages.
    pub findings: Findings,
    /// Latencies of the measured part in nanoseconds, from 1 µs to 10 minutes with three significant digits.
    pub latency_ns: Histogram<u64>,
    /// The measured part second by second.
    pub seconds: Vec<Second>,
    /// Whether the run was interrupted.
    pub interrupted: bool,
    /// Which of its queues could not be removed, and why.
    pub left_behind: Option<String>,
}

/// What the connections to one broker have measured.
#[derive(Clone, Debug)]
pub struct BrokerOutcome {
    /// Requests that failed there.
    pub errors: u64,
    /// Requests that failed there and were sent again.
    pub retries: u64,
    /// The latencies that ended there, in nanoseconds with two significant digits. They include the time that a message
    /// has spent at another broker.
    pub latency_ns: Histogram<u64>,
    /// How long it took to answer pushes and acks, from when they were sent.
    pub response_ns: Histogram<u64>,
}

/// A time in which a partition had something due and got no service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gap {
    /// When it began, within the measured part.
    pub from: Duration,
    /// How long it lasted.
    pub length: Duration,
    /// The name of the queue.
    pub queue: String,
    /// The number of the partition.
    pub partition: usize,
}

/// How the load generator has kept up in the measured part.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Strain {
    /// How many requests it has sent.
    pub requests: u64,
    /// How long they were overdue in all, because every connection was busy.
    pub connection_wait: Duration,
    /// How long they were overdue in all, although a connection was free.
    pub timer_wait: Duration,
    /// The share of the time in which the busiest executor ran or waited for a core.
    pub busy_share: f64,
}

impl AddAssign for Strain {
    fn add_assign(&mut self, other: Self) {
        self.requests += other.requests;
        self.connection_wait += other.connection_wait;
        self.timer_wait += other.timer_wait;
        self.busy_share = self.busy_share.max(other.busy_share);
    }
}

/// Messages that did not arrive as they were sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// Sent and confirmed, but never received, although the queues were drained.
    pub lost: u64,
    /// Received more than once.
    pub duplicated: u64,
    /// Received after a later message of the same partition, by a consumer that takes them one at a time.
    pub reordered: u64,
    /// Received with different bytes than were sent.
    pub corrupted: u64,
}

impl AddAssign for Findings {
    fn add_assign(&mut self, other: Self) {
        self.lost += other.lost;
        self.duplicated += other.duplicated;
        self.reordered += other.reordered;
        self.corrupted += other.corrupted;
    }
}

/// One second of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Second {
    /// Messages sent in it.
    pub sent: u64,
    /// Messages received in it.
    pub received: u64,
    /// Errors in it.
    pub errors: u64,
    /// Median latency of the messages received in it, in nanoseconds; 0 if there were none.
    pub p50_ns: u64,
    /// The 99th percentile of these latencies.
    pub p99_ns: u64,
    /// The 99.9th percentile.
    pub p999_ns: u64,
    /// The longest latency.
    pub max_ns: u64,
}
