//! What a broker's connections do after another broker has hung, and after it has hung itself.
//!
//! Clients notice nothing of a hang until their timeouts end. So the other brokers answer each connection's next Produce or Fetch with
//! `NOT_LEADER_OR_FOLLOWER`, after which a client asks for metadata until it gets some. Closing the connection does not do: librdkafka
//! then asks once, and may ask the hung broker.
//!
//! The clients then send their open requests to the new leaders. When the hung broker wakes, it must not store these as well.

use std::{
    cell::Cell,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use super::{Host, client::Client, host::Millis};

/// More than the time between two [ticks](Hangs::tick).
const TICK_MAX_MS: Millis = 1_000;

/// For how long clients are made to ask for metadata. Those that are idle for longer have none of their requests at the hung broker.
const TELL_MS: Millis = 30_000;

/// For how long a connection's batches are refused. Those behind the first must not overtake its retry.
const REFUSE_MS: Millis = 50;

/// How long after its pause a broker may still be reading old requests.
const CATCH_UP_MS: Millis = 5_000;

/// The times of the last hangs, for all shards.
#[derive(Debug, Default)]
pub struct Hangs {
    /// When another broker was found silent.
    noticed_ms: AtomicU64,
    /// From when this one counts as hung, unless it ticks. 0 if it never does.
    hung_from_ms: AtomicU64,
    caught_up_ms: AtomicU64,
}

impl Hangs {
    /// A host with a mesh calls this twice a second, with the time after which the others give it up.
    pub fn tick(&self, now_ms: Millis, ttl_ms: Millis) {
        if self.is_overdue(now_ms) {
            self.caught_up_ms.store(now_ms + CATCH_UP_MS, Relaxed);
        }
        self.hung_from_ms.store(now_ms + ttl_ms.max(TICK_MAX_MS), Relaxed);
    }

    fn is_overdue(&self, now_ms: Millis) -> bool {
        (1..=now_ms).contains(&self.hung_from_ms.load(Relaxed))
    }

    pub(super) fn has_just_woken(&self, now_ms: Millis) -> bool {
        self.is_overdue(now_ms) || now_ms < self.caught_up_ms.load(Relaxed)
    }

    pub(super) fn notice(&self, now_ms: Millis) {
        self.noticed_ms.store(now_ms, Relaxed);
    }
}

/// What a connection's client knows of hangs.
pub(super) struct Awareness {
    /// When it has connected, asked for metadata, or been made to.
    informed_ms: Cell<Millis>,
    refused_until_ms: Cell<Millis>,
    /// Whether it has closed its connection while this broker hung.
    pub(super) has_given_up: Cell<bool>,
}

impl Awareness {
    pub(super) fn new(now_ms: Millis) -> Self {
        Self { informed_ms: now_ms.into(), refused_until_ms: 0.into(), has_given_up: false.into() }
    }

    pub(super) fn note_metadata(&self, now_ms: Millis) {
        self.informed_ms.set(now_ms);
    }
}

impl<H: Host> Client<'_, H> {
    /// Whether its request has to be refused, so that it asks for metadata.
    pub(super) fn has_missed_a_hang(&self) -> bool {
        let (noticed_ms @ 1.., awareness) = (self.kafka.shared().hangs.noticed_ms.load(Relaxed), &self.awareness)
        else {
            return false;
        };
        let now_ms = self.kafka.host.now_ms();
        if awareness.informed_ms.get() < noticed_ms && now_ms < noticed_ms + TELL_MS {
            awareness.informed_ms.set(now_ms);
            awareness.refused_until_ms.set(now_ms + REFUSE_MS);
        }
        now_ms < awareness.refused_until_ms.get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_pause_beyond_the_ttl_counts_and_also_before_the_next_tick() {
        let hangs = Hangs::default();
        assert!(!hangs.has_just_woken(60_000), "a host without a mesh never ticks");
        hangs.tick(1_000, 4_000);
        assert!(!hangs.has_just_woken(4_999) && hangs.has_just_woken(5_000));
        for now_ms in [5_000, 8_000] {
            hangs.tick(now_ms, 4_000);
        }
        assert!(hangs.has_just_woken(9_999) && !hangs.has_just_woken(10_000));
    }
}
