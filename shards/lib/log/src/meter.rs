//! Charges the log's work to the [budget](queen_coop), so that its caller can pause a long turn.
//!
//! Nearly every loop looks something up, so [tables](crate::rows::table) and these maps do the charging. A map pays for each
//! hash, and thereby also for its growth. Only a loop that uses neither has to [`tick`] itself.

use std::hash::BuildHasher;

use hashbrown::DefaultHashBuilder;
use queen_coop as coop;

const TICKS_PER_UNIT: usize = 32;

pub(crate) type HashMap<K, V> = hashbrown::HashMap<K, V, Metered>;
pub(crate) type HashSet<K> = hashbrown::HashSet<K, Metered>;

/// Charges about as much as a look-up takes.
#[inline]
pub(crate) fn tick() {
    coop::spend_bytes(coop::UNIT_BYTES / TICKS_PER_UNIT);
}

/// Hashing that ticks.
#[derive(Clone, Debug, Default)]
pub(crate) struct Metered(DefaultHashBuilder);

impl BuildHasher for Metered {
    type Hasher = <DefaultHashBuilder as BuildHasher>::Hasher;

    #[inline]
    fn build_hasher(&self) -> Self::Hasher {
        tick();
        self.0.build_hasher()
    }
}
