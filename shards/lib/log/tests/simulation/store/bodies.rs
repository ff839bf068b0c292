//! The liberties that a store may take with bodies: it compresses some, and ends some loads early.

use std::cell::RefCell;

use queen_model::{
    row::SegmentRow,
    stored::{Packer, StoredBody},
};
use queen_testing::Random;
use zstd::bulk::Compressor;

/// By default it takes none.
#[derive(Default)]
pub struct Bodies(Option<RefCell<(Random, Compressor<'static>, Packer)>>);

/// A copy takes none.
impl Clone for Bodies {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl Bodies {
    /// Takes them at random.
    pub fn varied(seed: u64) -> Self {
        Self(Some(RefCell::new((Random::stream(seed, 1), Compressor::new(1).expect("a level"), Packer::default()))))
    }

    /// What a row keeps of a body. The simulations' bodies are too small for [`Packer::compress`].
    pub fn stored(&self, body: &StoredBody) -> Vec<u8> {
        let mut stored = body.contiguous().into_owned();
        assert_eq!(stored[1], 0, "the log hands out plain bodies");
        if let Some((random, compressor, _)) = self.0.as_ref().map(RefCell::borrow_mut).as_deref_mut()
            && random.chance(10)
        {
            let content = stored.split_off(stored.len() - body.raw_bytes());
            stored[1] = 1;
            stored.extend(compressor.compress(&content).expect("memory"));
        }
        stored
    }

    /// What the log gets of the rows of a load.
    pub fn loaded(&self, mut rows: Vec<SegmentRow>) -> Vec<SegmentRow> {
        if let Some((random, _, packer)) = self.0.as_ref().map(RefCell::borrow_mut).as_deref_mut() {
            if random.chance(70) {
                rows.truncate(1 + random.below(3));
            }
            if random.chance(90) {
                packer.decompress_load(&mut rows);
            }
        }
        rows
    }
}
