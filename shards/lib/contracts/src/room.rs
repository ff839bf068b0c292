//! Memory that is reserved for an answer of the store, from before it is read until its response is made.

use queen_fabric::budget::Pool;

/// Units of a pool that an answer holds. It travels with the answer, and dropping it frees them. The default holds nothing.
#[derive(Debug, Default)]
pub struct Room(Option<(Pool, u64)>);

impl Room {
    /// Takes units, unless the pool lacks some of them. More than the pool has in all are granted while nothing else is.
    /// Only one thread may take from the pool.
    #[must_use]
    pub fn take(pool: &Pool, units: u64) -> Option<Self> {
        (pool.free() >= units.min(pool.total())).then(|| Self::charge(pool, units))
    }

    /// Takes units, even if that overdraws the pool.
    #[must_use]
    pub fn charge(pool: &Pool, units: u64) -> Self {
        let units = units.min(pool.total());
        pool.charge(units);
        Self(Some((pool.clone(), units)))
    }

    /// How many units it holds.
    #[must_use]
    pub fn units(&self) -> u64 {
        self.0.as_ref().map_or(0, |(_, units)| *units)
    }
}

impl Drop for Room {
    fn drop(&mut self) {
        if let Some((pool, units)) = &self.0 {
            pool.give(*units);
        }
    }
}
