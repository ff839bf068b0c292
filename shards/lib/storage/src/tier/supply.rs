//! The object rows that maintenance has reserved for this broker's direct writes.
//!
//! An object needs its row before its upload, and a commit for each would double a write's round trips. So maintenance keeps
//! some in stock. Writers take them on any thread. The lock is never held across I/O.

use std::{
    collections::VecDeque,
    mem,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Instant,
};

use tokio::sync::Notify;

use super::names::ObjectId;

/// If more abandoned uploads than this wait for maintenance, the rest are left to `queen tier check`.
const ABANDONED_MAX: usize = 4096;

/// The stock of reserved rows. It stays empty until a writer asks for one.
#[derive(Debug, Default)]
pub struct Supply {
    state: Mutex<State>,
    /// Wakes the writers that wait for a row.
    answered: Notify,
    /// Wakes maintenance when the stock is low, or an upload was abandoned.
    pub wakeup: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// Each with its expiry, the oldest first.
    rows: VecDeque<(ObjectId, Instant)>,
    low_water: usize,
    is_low: bool,
    taken: u64,
    generation: u64,
    refusal: Option<Box<str>>,
    abandoned: Vec<ObjectId>,
    server_started_us: i64,
}

/// What maintenance sees of the stock.
#[derive(Clone, Copy, Debug)]
pub struct Stock {
    /// The rows that are left.
    pub rows: usize,
    /// How many were taken since the broker's start.
    pub taken: u64,
    /// Changes with each [`discard`](Supply::discard).
    pub generation: u64,
}

/// An `open` row, good for one upload. Dropping it abandons the upload, so keep it until the request has ended.
#[derive(Debug)]
pub struct Reserved {
    id: ObjectId,
    /// `None` once the row is sealed.
    supply: Option<Arc<Supply>>,
}

impl Supply {
    /// Takes a row. If there is none, it waits for maintenance to reserve more, without a timeout.
    ///
    /// # Errors
    /// Why maintenance cannot reserve any. It keeps trying for as long as writers ask.
    pub async fn take(self: &Arc<Self>, now: impl Fn() -> Instant) -> Result<Reserved, Box<str>> {
        loop {
            let answered = self.answered.notified();
            if let Some(id) = self.try_take(now())? {
                return Ok(Reserved { id, supply: Some(Arc::clone(self)) });
            }
            answered.await;
        }
    }

    fn try_take(&self, now: Instant) -> Result<Option<ObjectId>, Box<str>> {
        let mut state = self.unexpired(now);
        let row = state.rows.pop_front();
        state.taken += u64::from(row.is_some());
        let refusal = if row.is_none() { state.refusal.clone() } else { None };
        let wakes = state.rows.len() <= state.low_water && !mem::replace(&mut state.is_low, true);
        drop(state);
        if wakes {
            self.wakeup.notify_one();
        }
        refusal.map_or(Ok(row.map(|(id, _)| id)), Err)
    }

    /// Drops the stock, and the rows that are being reserved. The reaper removes them after the orphan time.
    pub fn discard(&self) {
        let mut state = self.state();
        state.rows.clear();
        state.generation += 1;
    }

    /// Notes the start time of the server behind a new connection. After a restart or failover, the rows may be lost and the
    /// bucket's owner has to be confirmed again, so this discards them.
    pub fn note_server(&self, started_us: i64) {
        let before_us = mem::replace(&mut self.state().server_started_us, started_us);
        if before_us != started_us {
            self.discard();
        }
    }

    /// The stock at this time.
    pub fn stock(&self, now: Instant) -> Stock {
        let state = self.unexpired(now);
        Stock { rows: state.rows.len(), taken: state.taken, generation: state.generation }
    }

    /// Whether a writer has found the stock low since the last call or [refill](Self::refill).
    pub fn take_demand(&self) -> bool {
        mem::take(&mut self.state().is_low)
    }

    /// Adds rows, unless the stock was discarded after `generation` was read. It counts as low from `low_water` rows down.
    pub fn refill(&self, generation: u64, rows: Vec<ObjectId>, expires_at: Instant, low_water: usize) {
        let mut state = self.state();
        if state.generation == generation {
            state.rows.extend(rows.into_iter().map(|id| (id, expires_at)));
        }
        (state.low_water, state.is_low) = (low_water, false);
        drop(state);
        self.set_refusal(None);
    }

    /// Sets the error for writers that find no row. Without one, they wait.
    pub fn set_refusal(&self, refusal: Option<Box<str>>) {
        self.state().refusal = refusal;
        self.answered.notify_waiters();
    }

    /// The rows that were taken and not sealed, the oldest first.
    pub fn abandoned(&self) -> Vec<ObjectId> {
        self.state().abandoned.clone()
    }

    /// Forgets the first `count` of those.
    pub fn forget_abandoned(&self, count: usize) {
        self.state().abandoned.drain(..count);
    }

    fn unexpired(&self, now: Instant) -> MutexGuard<'_, State> {
        let mut state = self.state();
        let expired = state.rows.partition_point(|(_, expires_at)| *expires_at <= now);
        state.rows.drain(..expired);
        state
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Reserved {
    /// The object to upload.
    pub fn id(&self) -> ObjectId {
        self.id
    }

    /// Notes that a commit has sealed the row.
    pub fn sealed(mut self) {
        self.supply = None;
    }
}

impl Drop for Reserved {
    fn drop(&mut self) {
        let Some(supply) = &self.supply else { return };
        let mut state = supply.state();
        if state.abandoned.len() < ABANDONED_MAX {
            state.abandoned.push(self.id);
        }
        drop(state);
        supply.wakeup.notify_one();
    }
}
