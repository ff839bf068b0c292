//! Splits a connection's bytes into frames, and checks their MACs.

use super::handshake::Seal;

/// The largest frame in bytes: type, payload and MAC together. All frames are tiny, except for batches of wakes.
pub const FRAME_BYTES_MAX: usize = 16 << 20;

/// The largest frame during the handshake, in bytes.
pub const HANDSHAKE_FRAME_BYTES_MAX: usize = 4 << 10;

/// Bytes of a frame's MAC, on an authenticated connection.
pub const MAC_BYTES: usize = 16;

/// Bytes of the length before a frame.
const LENGTH_BYTES: usize = 4;

/// Why a connection's bytes are not valid frames. The connection is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The length leaves no room for a type.
    #[error("a frame without a type")]
    Empty,
    /// The length is above the limit. It is checked before anything is allocated for the frame.
    #[error("a frame of {bytes} bytes, where at most {limit} are allowed")]
    TooLarge {
        /// The length of the frame.
        bytes: u32,
        /// The limit.
        limit: usize,
    },
    /// The MAC does not match: the frame was changed or replayed, or it belongs to another connection.
    #[error("a frame with a wrong MAC")]
    Mac,
}

impl FrameError {
    /// The `reason` label under which the error is counted.
    #[must_use]
    pub fn reason(self) -> &'static str {
        match self {
            Self::Empty => "empty",
            Self::TooLarge { .. } => "too_large",
            Self::Mac => "mac",
        }
    }
}

/// Splits a connection's bytes into frames.
#[derive(Debug)]
pub struct Framing {
    limit: usize,
    /// Checks the peer's MACs, once the peer is authenticated.
    seal: Option<Seal>,
}

/// The result of [`Framing::next`].
#[derive(Debug, PartialEq, Eq)]
pub enum Next<'a> {
    /// The frame is incomplete: read until there are at least this many bytes.
    NeedMore {
        /// Bytes from the beginning of the frame.
        bytes: usize,
    },
    /// A frame.
    Frame {
        /// Its type.
        tag: u8,
        /// Its payload.
        payload: &'a [u8],
        /// Bytes that it took; the next frame begins after them.
        consumed: usize,
    },
}

impl Framing {
    /// The framing of a new connection, for the handshake.
    #[must_use]
    pub fn unauthenticated() -> Self {
        Self { limit: HANDSHAKE_FRAME_BYTES_MAX, seal: None }
    }

    /// Ends the handshake: from now on frames may be large. With a seal, each ends in a MAC.
    pub fn trust(&mut self, seal: Option<Seal>) {
        self.limit = FRAME_BYTES_MAX;
        self.seal = seal;
    }

    /// The first frame of `bytes`.
    ///
    /// # Errors
    /// See [`FrameError`]. The rest of the bytes is then meaningless.
    pub fn next<'a>(&mut self, bytes: &'a [u8]) -> Result<Next<'a>, FrameError> {
        let Some((length, rest)) = bytes.split_first_chunk::<LENGTH_BYTES>() else {
            return Ok(Next::NeedMore { bytes: LENGTH_BYTES });
        };
        let declared = u32::from_be_bytes(*length);
        let length = declared as usize;
        let mac = if self.seal.is_some() { MAC_BYTES } else { 0 };
        if length <= mac {
            return Err(FrameError::Empty);
        }
        if length > self.limit {
            return Err(FrameError::TooLarge { bytes: declared, limit: self.limit });
        }
        let Some(frame) = rest.get(..length) else {
            return Ok(Next::NeedMore { bytes: LENGTH_BYTES + length });
        };
        let (frame, mac) = frame.split_at(length - mac);
        let (&tag, payload) = frame.split_first().expect("longer than its MAC");
        if let Some(seal) = &mut self.seal
            && !seal.verifies(declared, tag, payload, mac)
        {
            return Err(FrameError::Mac);
        }
        Ok(Next::Frame { tag, payload, consumed: LENGTH_BYTES + length })
    }
}

/// Appends a frame; with a seal, its MAC too.
///
/// # Panics
/// If the payload is too large for a frame. The caller must split it.
pub fn append_frame(out: &mut Vec<u8>, tag: u8, payload: &[u8], seal: Option<&mut Seal>) {
    let mac = if seal.is_some() { MAC_BYTES } else { 0 };
    let length = 1 + payload.len() + mac;
    assert!(length <= FRAME_BYTES_MAX, "a frame of {length} bytes");
    let length = u32::try_from(length).expect("checked just before");
    out.extend_from_slice(&length.to_be_bytes());
    out.push(tag);
    out.extend_from_slice(payload);
    if let Some(seal) = seal {
        out.extend_from_slice(&seal.sign(length, tag, payload));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(tag: u8, payload: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        append_frame(&mut out, tag, payload, None);
        out
    }

    fn sealed(seal: &mut Seal, tag: u8, payload: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        append_frame(&mut out, tag, payload, Some(seal));
        out
    }

    fn authenticated() -> Framing {
        let mut framing = Framing::unauthenticated();
        framing.trust(Some(Seal::new([7; 32])));
        framing
    }

    #[test]
    fn a_frame_is_a_length_a_type_and_a_payload() {
        assert_eq!(frame(3, b""), [0, 0, 0, 1, 3]);
        assert_eq!(frame(1, b"{}"), [0, 0, 0, 3, 1, b'{', b'}']);
    }

    #[test]
    fn frames_are_found_however_their_bytes_arrive() {
        let bytes = [frame(1, b"one"), frame(2, b""), frame(40, b"three")].concat();
        for cut in 0..bytes.len() {
            let (mut framing, mut found, mut start) = (Framing::unauthenticated(), Vec::new(), 0);
            for end in [cut, bytes.len()] {
                while let Ok(Next::Frame { tag, payload, consumed }) = framing.next(&bytes[start..end]) {
                    found.push((tag, payload.to_vec()));
                    start += consumed;
                }
            }
            assert_eq!(found, [(1, b"one".to_vec()), (2, Vec::new()), (40, b"three".to_vec())], "cut at {cut}");
        }
    }

    #[test]
    fn an_incomplete_frame_says_how_many_bytes_it_needs() {
        let bytes = frame(1, &[b'x'; 100]);
        let mut framing = Framing::unauthenticated();
        assert_eq!(framing.next(&bytes[..3]), Ok(Next::NeedMore { bytes: 4 }));
        assert_eq!(framing.next(&bytes[..50]), Ok(Next::NeedMore { bytes: 105 }));
    }

    #[test]
    fn a_length_is_checked_before_its_frame_arrives() {
        let mut framing = Framing::unauthenticated();
        let large = |bytes: u32| bytes.to_be_bytes();
        assert_eq!(framing.next(&large(0)), Err(FrameError::Empty));
        assert_eq!(framing.next(&large(4097)), Err(FrameError::TooLarge { bytes: 4097, limit: 4096 }));
        framing.trust(None);
        assert_eq!(framing.next(&large(4097)), Ok(Next::NeedMore { bytes: 4101 }));
        let most = FRAME_BYTES_MAX as u32;
        assert_eq!(
            framing.next(&large(most + 1)),
            Err(FrameError::TooLarge { bytes: most + 1, limit: FRAME_BYTES_MAX })
        );
        assert!(matches!(framing.next(&large(u32::MAX)), Err(FrameError::TooLarge { .. })));
    }

    #[test]
    fn a_sealed_frame_ends_in_a_mac_that_counts_frames() {
        let (mut out, mut framing) = (Seal::new([7; 32]), authenticated());
        for n in 0..3 {
            let bytes = sealed(&mut out, 1, &[n]);
            assert_eq!(bytes.len(), 4 + 1 + 1 + MAC_BYTES);
            assert_eq!(framing.next(&bytes), Ok(Next::Frame { tag: 1, payload: &[n], consumed: bytes.len() }));
        }
    }

    #[test]
    fn a_changed_replayed_or_foreign_frame_is_refused() {
        let first = sealed(&mut Seal::new([7; 32]), 40, b"{\"enabled\":true}");
        for at in 4..first.len() {
            let mut changed = first.clone();
            changed[at] ^= 1;
            assert_eq!(authenticated().next(&changed), Err(FrameError::Mac), "byte {at}");
        }
        let mut framing = authenticated();
        assert!(framing.next(&first).is_ok());
        assert_eq!(framing.next(&first), Err(FrameError::Mac), "a replay");
        let elsewhere = sealed(&mut Seal::new([8; 32]), 40, b"{}");
        assert_eq!(authenticated().next(&elsewhere), Err(FrameError::Mac), "from another connection");
        assert_eq!(authenticated().next(&frame(40, &[0; 20])), Err(FrameError::Mac), "without a MAC");
        assert_eq!(authenticated().next(&frame(40, &[0; 15])), Err(FrameError::Empty), "too short for a MAC");
    }

    #[test]
    fn a_missing_frame_is_detected() {
        let (mut out, mut framing) = (Seal::new([7; 32]), authenticated());
        let _lost = sealed(&mut out, 1, b"lost");
        assert_eq!(framing.next(&sealed(&mut out, 1, b"next")), Err(FrameError::Mac));
    }
}
