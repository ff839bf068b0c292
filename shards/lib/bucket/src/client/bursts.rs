//! Cuts an upload into bursts. The writer sleeps between them, so that a shard on the same core never waits for long.

use std::{collections::VecDeque, time::Duration};

use bytes::{Buf, Bytes};

use super::BYTES_PER_S_MIN;

/// Copying and encrypting this much takes about 0.2 ms.
const BURST_BYTES: usize = 256 << 10;

/// The sleep between two bursts.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pause(pub(super) Duration);

impl Pause {
    /// For direct writes.
    pub(super) const NONE: Self = Self(Duration::ZERO);

    /// Tokio rounds it up to a millisecond.
    pub(super) const SHORTEST: Self = Self(Duration::from_micros(500));

    /// The one that keeps an upload below this rate.
    pub(super) fn for_rate(bytes_per_s: Option<u64>) -> Self {
        let pause_us = bytes_per_s.map_or(0, |rate| BURST_BYTES as u64 * 1_000_000 / rate.max(BYTES_PER_S_MIN));
        Self(Self::SHORTEST.0.max(Duration::from_micros(pause_us)))
    }

    /// How long an upload of this size sleeps in all.
    pub(super) fn total(self, bytes: u64) -> Duration {
        self.0 * (bytes.saturating_sub(1) / BURST_BYTES as u64) as u32
    }
}

/// The bytes of some parts, in pieces of equal size. Small parts are joined, and large ones are not copied.
pub(super) struct Bursts {
    parts: VecDeque<Bytes>,
    left_bytes: usize,
}

impl Bursts {
    pub(super) fn new(parts: Vec<Bytes>) -> Self {
        Self { left_bytes: parts.iter().map(Bytes::len).sum(), parts: parts.into() }
    }

    pub(super) fn left_bytes(&self) -> u64 {
        self.left_bytes as u64
    }
}

impl Iterator for Bursts {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        let bytes = Some(self.left_bytes.min(BURST_BYTES)).filter(|bytes| *bytes > 0)?;
        self.left_bytes -= bytes;
        if let Some(first) = self.parts.front_mut().filter(|first| first.len() >= bytes) {
            return Some(first.split_to(bytes));
        }
        let mut burst = Vec::with_capacity(bytes);
        while burst.len() < bytes {
            let first = self.parts.front_mut().expect("bytes are left");
            let taken = first.len().min(bytes - burst.len());
            burst.extend_from_slice(&first[..taken]);
            first.advance(taken);
            self.parts.pop_front_if(|first| first.is_empty());
        }
        Some(burst.into())
    }
}
