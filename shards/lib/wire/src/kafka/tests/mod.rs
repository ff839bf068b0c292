//! The codec's tests, and the random messages that they use.

mod frames;
mod oracle;

use std::borrow::Cow;

use queen_testing::Random;

use super::{ErrorCode, Float, Records, Uuid};

/// A type with random values. `messages!` implements it for every struct.
pub(super) trait Sample {
    fn sample(random: &mut Random) -> Self;
}

macro_rules! samples {
    ($random:ident; $($type:ty = $value:expr,)*) => {$(
        impl Sample for $type {
            fn sample($random: &mut Random) -> Self {
                $value
            }
        }
    )*};
}

samples! {
    random;
    bool = random.one_in(2),
    i8 = random.next_u64() as i8,
    i16 = random.next_u64() as i16,
    i32 = random.next_u64() as i32,
    i64 = random.next_u64() as i64,
    Float = Self(f64::from(i32::sample(random)) / 4.0),
    ErrorCode = Self(Sample::sample(random)),
    Uuid = Self(u128::from(random.next_u64()).pow(2)),
    &str = random.pick(&["", "a", "orders", "größe"]),
    // From 127 bytes on, a compact length takes two bytes.
    &[u8] = &[b'x'; 128][..random.pick(&[0, 1, 126, 127, 128])],
    Cow<'_, str> = Self::Borrowed(Sample::sample(random)),
    Cow<'_, [u8]> = Self::Borrowed(Sample::sample(random)),
    Records<'_> = Self::Inline(Sample::sample(random)),
}

impl<T: Sample> Sample for Option<T> {
    fn sample(random: &mut Random) -> Self {
        random.chance(70).then(|| T::sample(random))
    }
}

impl<T: Sample> Sample for Vec<T> {
    fn sample(random: &mut Random) -> Self {
        (0..random.within(0..=3)).map(|_| T::sample(random)).collect()
    }
}
