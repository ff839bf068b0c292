//! Leaves a broker that has fallen silent: one that sends nothing while requests wait, and does not answer a ping either.
//!
//! Time is counted in ticks, so a program that blocks its runtime does not blame the broker.

use std::{
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::{sync::Mutex, time::sleep};

use crate::{brokers::Brokers, connection::Endpoint};

/// The silence after which the broker is pinged, with calls open and with only pops waiting.
pub(crate) const CALLS_SILENCE: Duration = Duration::from_millis(250);
pub(crate) const POPS_SILENCE: Duration = Duration::from_secs(1);

const TICK: Duration = Duration::from_millis(125);
const PING_TICKS: u32 = 4;

/// What all requests to a broker know of its life.
#[derive(Default)]
pub(crate) struct Pulse {
    reads: AtomicU64,
    unanswered_pings: AtomicU64,
    /// Held during a ping, so that there is one at a time.
    pinging: Mutex<()>,
}

impl Pulse {
    pub fn note_read(&self) {
        self.reads.fetch_add(1, Relaxed);
    }

    /// Whether anything arrives within the time for a ping.
    async fn beats(&self) -> bool {
        let reads = self.reads.load(Relaxed);
        for _ in 0..PING_TICKS {
            sleep(TICK).await;
            if self.reads.load(Relaxed) != reads {
                return true;
            }
        }
        false
    }
}

impl Brokers {
    /// Returns when the client has left a broker for its silence. With a single URL, it never does.
    pub async fn until_silent(&self, endpoint: &Arc<Endpoint>, silence_max: Duration) {
        if self.have_all_failed(1) {
            return pending().await;
        }
        let pulse = &endpoint.pulse;
        let (mut silence, mut reads, unanswered) =
            (Duration::ZERO, pulse.reads.load(Relaxed), pulse.unanswered_pings.load(Relaxed));
        while pulse.unanswered_pings.load(Relaxed) == unanswered {
            sleep(TICK).await;
            silence += TICK;
            if std::mem::replace(&mut reads, pulse.reads.load(Relaxed)) != reads {
                silence = Duration::ZERO;
            } else if silence >= silence_max
                && let Ok(_alone) = pulse.pinging.try_lock()
            {
                let beats = tokio::select! {
                    beats = pulse.beats() => beats,
                    true = Box::pin(self.ping(endpoint)) => true,
                };
                if !beats {
                    self.fail_over(endpoint);
                    pulse.unanswered_pings.fetch_add(1, Relaxed);
                }
                (silence, reads) = (Duration::ZERO, pulse.reads.load(Relaxed));
            }
        }
    }
}
