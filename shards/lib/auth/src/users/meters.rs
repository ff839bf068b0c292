//! Counts the bytes under each client quota, for all shards of a node and without a lock.
//!
//! A meter is one number: the time until which its bytes are paid for. Once that lies more than the burst in the past, it
//! is like a new one, so its slot can go to another meter. A fixed table therefore serves any number of client ids.

use std::{
    fmt,
    hash::{BuildHasher, Hash, RandomState},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

const SLOTS: usize = 1 << 15;

/// How many slots a meter may be in. If all are busy, it shares the first.
const PROBES: usize = 8;

/// For how long a client may save up its rate.
const BURST_MS: u64 = 1_000;

const NS_PER_MS: u64 = 1_000_000;

#[derive(Default)]
struct Slot {
    meter: AtomicU64,
    /// On a clock that is [`BURST_MS`] ahead of the shards'.
    paid_until_ns: AtomicU64,
}

/// The meters of a node's client quotas.
pub struct QuotaMeters {
    slots: Box<[Slot]>,
    hasher: RandomState,
}

impl Default for QuotaMeters {
    fn default() -> Self {
        Self { slots: (0..SLOTS + PROBES).map(|_| Slot::default()).collect(), hasher: RandomState::new() }
    }
}

impl QuotaMeters {
    pub(super) fn meter_of(&self, name: impl Hash) -> u64 {
        self.hasher.hash_one(name)
    }

    /// Returns the pause in milliseconds.
    pub(super) fn charge(&self, meter: u64, cost_ns: u64, now_ms: u64) -> u64 {
        let idle_ns = now_ms * NS_PER_MS;
        let after = |before_ns: u64| before_ns.max(idle_ns).saturating_add(cost_ns);
        let paid_ns = self.slot(meter, idle_ns).paid_until_ns.update(Relaxed, Relaxed, after);
        after(paid_ns).saturating_sub(idle_ns + BURST_MS * NS_PER_MS).div_ceil(NS_PER_MS)
    }

    /// Takes a charge back. A meter that has lost its slot owes nothing.
    pub(super) fn refund(&self, meter: u64, cost_ns: u64) {
        if let Some(slot) = self.slots_for(meter).iter().find(|slot| slot.meter.load(Relaxed) == meter) {
            slot.paid_until_ns.update(Relaxed, Relaxed, |ns| ns.saturating_sub(cost_ns));
        }
    }

    /// Sets `meter` to where `other` stands, unless it has to share its slot.
    pub(super) fn align(&self, meter: u64, other: u64, now_ms: u64) {
        let other_ns = self.slot(other, now_ms * NS_PER_MS).paid_until_ns.load(Relaxed);
        let slot = self.slot(meter, now_ms * NS_PER_MS);
        if slot.meter.load(Relaxed) == meter {
            slot.paid_until_ns.store(other_ns, Relaxed);
        }
    }

    fn slots_for(&self, meter: u64) -> &[Slot] {
        &self.slots[meter as usize % SLOTS..][..PROBES]
    }

    fn slot(&self, meter: u64, idle_ns: u64) -> &Slot {
        let slots = self.slots_for(meter);
        let take_idle = || {
            let idle = slots.iter().find(|slot| slot.paid_until_ns.load(Relaxed) <= idle_ns);
            idle.inspect(|slot| slot.meter.store(meter, Relaxed))
        };
        slots.iter().find(|slot| slot.meter.load(Relaxed) == meter).or_else(take_idle).unwrap_or(&slots[0])
    }
}

impl fmt::Debug for QuotaMeters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("QuotaMeters").finish_non_exhaustive()
    }
}
