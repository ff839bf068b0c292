//! Random numbers and choices that are the same in every run with the same seed.
//!
//! SplitMix64 (Steele, Lea and Flood, 2014): one addition and three multiplications per number, and any seed is a good
//! one. Each part of a run has a generator of its own, derived from the plan's seed and from a number for the part. So
//! no result depends on the order in which tasks run.

use crate::plan::Spread;

/// A generator of uniform numbers.
#[derive(Clone, Debug)]
pub struct Random {
    state: u64,
}

impl Random {
    /// The generator for `seed` and `stream`, the number of the part that uses it.
    #[must_use]
    pub fn new(seed: u64, stream: u64) -> Self {
        let mut mixed = Self { state: stream };
        Self { state: seed ^ mixed.next_u64() }
    }

    /// A uniform random number.
    pub fn next_u64(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.state;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// A number from 0 up to but excluding `bound`; 0 when `bound` is 0. The bias is below 2⁻³² for bounds below 2³².
    pub fn below(&mut self, bound: usize) -> usize {
        let wide = u128::from(self.next_u64()) * bound as u128;
        (wide >> 64) as usize
    }

    /// A number above 0 and at most 1.
    pub fn unit(&mut self) -> f64 {
        // A double holds 53 bits.
        ((self.next_u64() >> 11) + 1) as f64 / (1_u64 << 53) as f64
    }
}

/// Chooses among keys according to a [`Spread`].
#[derive(Clone, Debug)]
pub enum Chooser {
    /// One of this many keys, each equally likely.
    Uniform(usize),
    /// All keys round-robin, starting with a random one.
    Turns {
        /// How many there are.
        keys: usize,
        /// The key chosen last.
        last: Option<usize>,
    },
    /// Always this key.
    Own(usize),
    /// By weight. Holds the cumulative shares of the keys, which end at 1.
    Weighted(Vec<f64>),
}

impl Chooser {
    /// A producer's chooser among `keys` keys. There must be at least one.
    #[must_use]
    pub fn new(spread: Spread, keys: usize, producer: usize) -> Self {
        assert!(keys > 0, "there are no keys to choose from");
        match spread {
            Spread::Uniform => Self::Uniform(keys),
            Spread::Turns => Self::Turns { keys, last: None },
            Spread::Own => Self::Own(producer % keys),
            Spread::Zipf(exponent) => {
                let mut sum = 0.0;
                let mut sums: Vec<f64> = (1..=keys)
                    .map(|rank| {
                        sum += (rank as f64).powf(-exponent);
                        sum
                    })
                    .collect();
                sums.iter_mut().for_each(|share| *share /= sum);
                Self::Weighted(sums)
            }
        }
    }

    /// The next key, from 0.
    pub fn choose(&mut self, random: &mut Random) -> usize {
        match self {
            Self::Uniform(1) => 0,
            Self::Uniform(keys) => random.below(*keys),
            Self::Turns { keys, last } => {
                let next = last.map_or_else(|| random.below(*keys), |last| (last + 1) % *keys);
                *last = Some(next);
                next
            }
            Self::Own(key) => *key,
            Self::Weighted(sums) => {
                let at = random.unit();
                sums.partition_point(|&sum| sum < at).min(sums.len() - 1)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DRAWS: usize = 100_000;

    fn drawn(spread: Spread, keys: usize) -> Vec<usize> {
        let (mut chooser, mut random) = (Chooser::new(spread, keys, 5), Random::new(7, 1));
        let mut counts = vec![0; keys];
        (0..DRAWS).for_each(|_| counts[chooser.choose(&mut random)] += 1);
        counts
    }

    #[test]
    fn a_seed_and_a_stream_determine_the_numbers() {
        let numbers = |seed, stream| {
            let mut random = Random::new(seed, stream);
            [(); 8].map(|()| random.next_u64())
        };
        assert_eq!(numbers(1, 2), numbers(1, 2));
        assert_ne!(numbers(1, 2), numbers(1, 3));
        assert_ne!(numbers(1, 2), numbers(2, 2));
    }

    #[test]
    fn uniform_keys_are_equally_frequent() {
        for count in drawn(Spread::Uniform, 10) {
            assert!((9_000..11_000).contains(&count), "{count} of {DRAWS} draws among ten");
        }
    }

    #[test]
    fn a_producer_keeps_to_its_own_key() {
        assert_eq!(drawn(Spread::Own, 3), [0, 0, DRAWS]);
    }

    #[test]
    fn keys_in_turns_follow_each_other() {
        let (mut chooser, mut random) = (Chooser::new(Spread::Turns, 3, 0), Random::new(7, 1));
        let first = chooser.choose(&mut random);
        assert_eq!([(); 4].map(|()| chooser.choose(&mut random)), [1, 2, 3, 4].map(|step| (first + step) % 3));
    }

    #[test]
    fn the_frequency_of_zipf_keys_is_the_inverse_of_their_rank() {
        let counts = drawn(Spread::Zipf(1.0), 100);
        let ratio = |rank: usize| counts[0] as f64 / counts[rank - 1] as f64;
        assert!((1.8..2.2).contains(&ratio(2)), "{}", ratio(2));
        assert!((8.0..12.5).contains(&ratio(10)), "{}", ratio(10));
    }
}
