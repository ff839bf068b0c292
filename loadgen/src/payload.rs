//! The payload of a message. It shows whether the message arrived once, in order and unchanged, and how long that took.
//!
//! A payload is a JSON string of printable ASCII without escapes, so that any broker passes it on unchanged:
//!
//! ```text
//! " RRRR PPPP KKKK SSSSSSSS DDDDDDDDDD f…f CCCCCCCCCCC "      (without the spaces)
//! ```
//!
//! R is the run, P the producer, K the key (partition), S the sequence number, D the due time in nanoseconds on
//! `CLOCK_MONOTONIC`, and C the XXH3 hash of everything between the opening quote and itself. Each is a number in base
//! 64, with six bits per digit. The filler stands between the header and the checksum. A share of it is random digits,
//! which hold six bits in eight: the least compressible text that JSON allows. The rest is one repeated letter.

use xxhash_rust::xxh3::xxh3_64;

use crate::random::Random;

/// How many digits the numbers have.
const RUN_DIGITS: usize = 4;
const PRODUCER_DIGITS: usize = 4;
const KEY_DIGITS: usize = 4;
const SEQUENCE_DIGITS: usize = 8;
const DUE_DIGITS: usize = 10;
const CHECKSUM_DIGITS: usize = 11;

const HEADER_BYTES: usize = RUN_DIGITS + PRODUCER_DIGITS + KEY_DIGITS + SEQUENCE_DIGITS + DUE_DIGITS;

/// The smallest payload: its header, checksum and quotes.
pub const BYTES_MIN: usize = HEADER_BYTES + CHECKSUM_DIGITS + 2;

/// The largest payload.
pub const BYTES_MAX: usize = 64 << 20;

/// The maximum number of producers in a run, and of keys per producer. Their digits hold no more.
pub const IDS_MAX: usize = 1 << (6 * 4);

/// The URL-safe base 64 of RFC 4648, whose digits are valid in names as well.
const DIGITS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

/// Marks a byte that is not a digit.
const NO_DIGIT: u8 = 0xff;

const VALUES: [u8; 256] = {
    let mut values = [NO_DIGIT; 256];
    let mut digit = 0;
    while digit < DIGITS.len() {
        values[DIGITS[digit] as usize] = digit as u8;
        digit += 1;
    }
    values
};

/// The size of the pool from which random digits are copied, in order and round and round. No segment of the broker and no
/// batch of a client is that large, so none has the same digits twice.
const POOL_BYTES: usize = 4 << 20;

/// The identity of a message. It is unique within a run, and among all runs at one broker as long as their `run`
/// differs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The run. Only its lower 24 bits are kept.
    pub run: u32,
    /// The producer that sent it, below [`IDS_MAX`].
    pub producer: u32,
    /// The producer's sequence that it belongs to, below [`IDS_MAX`].
    pub key: u32,
    /// Its number in that sequence, from 0, below 2⁴⁸.
    pub sequence: u64,
    /// When it was due, in nanoseconds on `CLOCK_MONOTONIC`, below 2⁶⁰.
    pub due_ns: u64,
}

/// The run that a [`Header`] keeps of these bits.
#[must_use]
pub fn run_of(bits: u64) -> u32 {
    (bits & 0xff_ffff) as u32
}

/// Renders payloads.
pub struct PayloadWriter {
    pool: Vec<u8>,
    /// Where the next random digits begin in the pool.
    at: usize,
    incompressible: f64,
}

impl PayloadWriter {
    /// A writer whose filler is determined by `random`. The share `incompressible` of it, from 0 to 1, does not
    /// compress.
    #[must_use]
    pub fn new(mut random: Random, incompressible: f64) -> Self {
        let mut pool = vec![0; POOL_BYTES];
        for digits in pool.chunks_mut(u64::BITS as usize / 6) {
            encode(random.next_u64(), digits);
        }
        Self { pool, at: 0, incompressible }
    }

    /// Appends a payload of exactly `bytes` bytes, which must be at least [`BYTES_MIN`].
    pub fn append(&mut self, header: &Header, bytes: usize, out: &mut Vec<u8>) {
        assert!(bytes >= BYTES_MIN, "a payload of {bytes} bytes has no room for its header");
        out.push(b'"');
        let begin = out.len();
        let mut digits = [0; HEADER_BYTES];
        let mut rest = digits.as_mut_slice();
        for (value, count) in [
            (u64::from(header.run), RUN_DIGITS),
            (u64::from(header.producer), PRODUCER_DIGITS),
            (u64::from(header.key), KEY_DIGITS),
            (header.sequence, SEQUENCE_DIGITS),
            (header.due_ns, DUE_DIGITS),
        ] {
            let (field, after) = rest.split_at_mut(count);
            encode(value, field);
            rest = after;
        }
        out.extend_from_slice(&digits);
        let filler_bytes = bytes - BYTES_MIN;
        let mut random_bytes = ((filler_bytes as f64 * self.incompressible).ceil() as usize).min(filler_bytes);
        out.reserve(filler_bytes + CHECKSUM_DIGITS + 1);
        out.resize(out.len() + filler_bytes - random_bytes, b'x');
        while random_bytes > 0 {
            let piece = random_bytes.min(POOL_BYTES - self.at);
            out.extend_from_slice(&self.pool[self.at..][..piece]);
            self.at = (self.at + piece) % POOL_BYTES;
            random_bytes -= piece;
        }
        let mut checksum = [0; CHECKSUM_DIGITS];
        encode(xxh3_64(&out[begin..]), &mut checksum);
        out.extend_from_slice(&checksum);
        out.push(b'"');
    }
}

/// The run, producer, key and sequence number of a rendered payload, by which a broker can recognise a retry.
#[must_use]
pub fn id(payload: &[u8]) -> &[u8] {
    &payload[1..][..HEADER_BYTES - DUE_DIGITS]
}

/// The bytes of a received message differ from those that were sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CorruptPayload;

/// Reads the header of a payload.
///
/// # Errors
///
/// [`CorruptPayload`] if any byte of it has changed.
pub fn parse(payload: &[u8]) -> Result<Header, CorruptPayload> {
    let inner = match payload {
        [b'"', inner @ .., b'"'] if payload.len() >= BYTES_MIN => inner,
        _ => return Err(CorruptPayload),
    };
    let (hashed, checksum) = inner.split_at(inner.len() - CHECKSUM_DIGITS);
    let mut expected = [0; CHECKSUM_DIGITS];
    encode(xxh3_64(hashed), &mut expected);
    if checksum != expected {
        return Err(CorruptPayload);
    }
    let mut rest = hashed;
    let mut field = |count: usize| {
        let (digits, after) = rest.split_at(count);
        rest = after;
        decode(digits)
    };
    Ok(Header {
        run: field(RUN_DIGITS)? as u32,
        producer: field(PRODUCER_DIGITS)? as u32,
        key: field(KEY_DIGITS)? as u32,
        sequence: field(SEQUENCE_DIGITS)?,
        due_ns: field(DUE_DIGITS)?,
    })
}

/// Writes the lowest digits of `value`, the most significant one first.
fn encode(mut value: u64, digits: &mut [u8]) {
    for digit in digits.iter_mut().rev() {
        *digit = DIGITS[(value & 63) as usize];
        value >>= 6;
    }
}

fn decode(digits: &[u8]) -> Result<u64, CorruptPayload> {
    digits.iter().try_fold(0, |value: u64, &digit| match VALUES[usize::from(digit)] {
        NO_DIGIT => Err(CorruptPayload),
        six_bits => Ok((value << 6) | u64::from(six_bits)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADER: Header =
        Header { run: 0xab_cdef, producer: 16_777_215, key: 3, sequence: 1 << 47, due_ns: 123_456_789_012_345 };

    fn payload_of(bytes: usize) -> Vec<u8> {
        let mut out = Vec::new();
        PayloadWriter::new(Random::new(1, 0), 0.5).append(&HEADER, bytes, &mut out);
        out
    }

    #[test]
    fn a_payload_is_parsed_as_written_and_has_the_requested_size() {
        for bytes in [BYTES_MIN, BYTES_MIN + 1, 64, 255, 256, 4096, 1 << 20] {
            let payload = payload_of(bytes);
            assert_eq!(payload.len(), bytes);
            assert_eq!(parse(&payload), Ok(HEADER), "{bytes} bytes");
        }
    }

    #[test]
    fn any_changed_bit_is_detected() {
        let payload = payload_of(96);
        for at in 0..payload.len() {
            for bit in 0..8 {
                let mut changed = payload.clone();
                changed[at] ^= 1 << bit;
                assert_eq!(parse(&changed), Err(CorruptPayload), "bit {bit} of byte {at}");
            }
        }
    }

    #[test]
    fn a_truncated_payload_is_detected() {
        let payload = payload_of(96);
        for bytes in 0..payload.len() {
            assert_eq!(parse(&payload[..bytes]), Err(CorruptPayload), "the first {bytes} bytes");
        }
    }

    #[test]
    fn the_requested_share_of_the_filler_is_random() {
        for (share, random_bytes) in [(0.0, 0), (0.5, 500), (1.0, 1_000)] {
            let mut payload = Vec::new();
            PayloadWriter::new(Random::new(1, 0), share).append(&HEADER, BYTES_MIN + 1_000, &mut payload);
            let filler = &payload[1 + HEADER_BYTES..payload.len() - CHECKSUM_DIGITS - 1];
            let (plain, random) = filler.split_at(1_000 - random_bytes);
            assert!(plain.iter().all(|&byte| byte == b'x'), "{share}");
            // One random digit in 64 is that letter, too.
            let letters = random.iter().filter(|&&byte| byte == b'x').count();
            assert!(letters <= random_bytes / 16, "{letters} of {random_bytes} bytes");
            assert_eq!(parse(&payload), Ok(HEADER));
        }
    }

    #[test]
    fn a_megabyte_of_random_filler_repeats_nothing_that_a_compressor_could_find() {
        let (mut writer, mut seen) = (PayloadWriter::new(Random::new(1, 0), 1.0), std::collections::HashSet::new());
        for _ in 0..1_000 {
            let mut payload = Vec::new();
            writer.append(&HEADER, BYTES_MIN + 1_000, &mut payload);
            let filler = &payload[1 + HEADER_BYTES..][..1_000];
            assert!(filler.chunks(20).all(|piece| seen.insert(piece.to_vec())));
        }
    }

    #[test]
    fn half_of_the_filler_is_random_and_differs_from_message_to_message() {
        let mut writer = PayloadWriter::new(Random::new(1, 0), 0.5);
        let [mut first, mut second] = [Vec::new(), Vec::new()];
        writer.append(&HEADER, BYTES_MIN + 1_000, &mut first);
        writer.append(&HEADER, BYTES_MIN + 1_000, &mut second);
        let equal = first.iter().zip(&second).filter(|(a, b)| a == b).count();
        // The header, the half that is one letter, and one random digit in 64.
        assert!((500..500 + BYTES_MIN + 50).contains(&equal), "{equal} bytes are equal");
    }
}
