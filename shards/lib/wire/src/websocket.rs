//! WebSocket frames (RFC 6455), without extensions.
//!
//! A [`Reader`] takes bytes as they arrive, however they are split, checks them, and gives out the parts of messages. It
//! keeps none of them. A [`Decoder`] puts the parts together, for those who need not count that memory.

/// What a frame is, from the low four bits of its first byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Opcode {
    /// The next part of a message.
    Continuation = 0,
    /// A message in UTF-8, or its first part.
    Text = 1,
    /// A message of any bytes, or its first part.
    Binary = 2,
    /// The last frame of its sender. It may have a code and a reason.
    Close = 8,
    /// To be answered by a pong with the same payload.
    Ping = 9,
    /// The answer to a ping.
    Pong = 10,
}

impl Opcode {
    fn from_bits(bits: u8) -> Option<Self> {
        const ALL: [Opcode; 6] =
            [Opcode::Continuation, Opcode::Text, Opcode::Binary, Opcode::Close, Opcode::Ping, Opcode::Pong];
        ALL.into_iter().find(|opcode| *opcode as u8 == bits)
    }

    fn is_control(self) -> bool {
        self as u8 >= Self::Close as u8
    }
}

/// What the other side has sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event<'a> {
    /// A message in UTF-8.
    Text(&'a str),
    /// A message of any bytes.
    Binary(&'a [u8]),
    /// A ping, to be answered with this payload.
    Ping(&'a [u8]),
    /// The answer to a ping.
    Pong,
    /// The other side closes the connection, with a code if it gave one.
    Close(Option<u16>),
}

/// Why a connection has to be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// The other side does not follow the protocol.
    #[error("broke the protocol: {0}")]
    Protocol(&'static str),
    /// A text is not UTF-8.
    #[error("sent a text that is not UTF-8")]
    Encoding,
    /// A message is larger than allowed.
    #[error("sent a message that is too large")]
    TooLarge,
}

impl Fault {
    /// The code to close with.
    #[must_use]
    pub fn close_code(self) -> u16 {
        match self {
            Self::Protocol(_) => 1002,
            Self::Encoding => 1007,
            Self::TooLarge => 1009,
        }
    }
}

/// The code of a close without a particular reason.
pub const NORMAL: u16 = 1000;

/// The code for a link that its end closes for reasons of its own.
pub const GOING_AWAY: u16 = 1001;

/// The code for a peer that does what it must not.
pub const POLICY_VIOLATION: u16 = 1008;

/// The code for a lack of resources that will pass.
pub const TRY_AGAIN_LATER: u16 = 1013;

/// The maximum payload of a control frame, in bytes.
pub const CONTROL_BYTES_MAX: usize = 125;

/// What a [`Reader`] has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part<'a> {
    /// The next bytes of a message. Those of a text are not checked: a character may be split.
    Message {
        /// Whether the message is a text.
        is_text: bool,
        /// The bytes.
        bytes: &'a [u8],
        /// How many are still to come, if the sender has said so. With 0 the message is complete.
        missing: Option<usize>,
    },
    /// A ping, to be answered with this payload.
    Ping(&'a [u8]),
    /// The answer to a ping.
    Pong,
    /// The other side closes the connection, with a code and a reason if it gave them. Nothing after it counts.
    Close(Option<u16>, &'a str),
}

/// Reads one direction of a connection.
#[derive(Debug)]
pub struct Reader {
    /// Whether frames are masked: those of a client are, and those of a server are not.
    is_masked: bool,
    /// The frame whose payload has not arrived completely.
    frame: Option<Frame>,
    /// The kind of the message that is incomplete, and the length of its frames so far.
    message: Option<(Opcode, usize)>,
}

#[derive(Clone, Copy, Debug)]
struct Frame {
    opcode: Opcode,
    is_last: bool,
    mask: [u8; 4],
    /// How many bytes of the payload are still to come.
    missing: usize,
}

impl Reader {
    /// Reads what a client sends (`is_masked`) or what a server sends.
    #[must_use]
    pub fn new(is_masked: bool) -> Self {
        Self { is_masked, frame: None, message: None }
    }

    /// Takes the next part off the front of `input`. `None` if what is left is an incomplete head or control frame, which
    /// has 139 bytes at most. The caller passes that again, followed by more bytes.
    ///
    /// # Errors
    ///
    /// [`Fault`], with which the connection has to be closed.
    pub fn next<'a>(&mut self, input: &mut &'a mut [u8], message_bytes_max: usize) -> Result<Option<Part<'a>>, Fault> {
        let (head_bytes, frame) = match self.frame {
            Some(_) if input.is_empty() => return Ok(None),
            Some(frame) => (0, frame),
            None => match self.head(input, message_bytes_max)? {
                Some(found) => found,
                None => return Ok(None),
            },
        };
        let taken = frame.missing.min(input.len() - head_bytes);
        if frame.opcode.is_control() && taken < frame.missing {
            return Ok(None);
        }
        let (payload, rest) = std::mem::take(input)[head_bytes..].split_at_mut(taken);
        *input = rest;
        unmask(payload, frame.mask);
        if frame.opcode.is_control() {
            return control(frame.opcode, payload).map(Some);
        }
        let missing = frame.missing - taken;
        self.frame = (missing > 0).then(|| Frame { missing, mask: rotated(frame.mask, taken), ..frame });
        let is_text = matches!(self.message, Some((Opcode::Text, _)));
        if frame.is_last && missing == 0 {
            self.message = None;
        }
        Ok(Some(Part::Message { is_text, bytes: payload, missing: frame.is_last.then_some(missing) }))
    }

    /// Reads the head of a frame. Returns its length, or nothing if it is incomplete.
    fn head(&mut self, input: &[u8], message_bytes_max: usize) -> Result<Option<(usize, Frame)>, Fault> {
        let &[first, second, ref rest @ ..] = input else { return Ok(None) };
        let opcode = Opcode::from_bits(first & 15).ok_or(Fault::Protocol("a frame has an unknown opcode"))?;
        let (is_last, is_masked) = (first & 0x80 != 0, second & 0x80 != 0);
        let length_bytes = match second & 0x7f {
            126 => 2,
            127 => 8,
            _ => 0,
        };
        let head_bytes = 2 + length_bytes + if self.is_masked { 4 } else { 0 };
        if first & 0x70 != 0 {
            return Err(Fault::Protocol("a frame has a reserved bit, and no extension was agreed"));
        }
        if is_masked != self.is_masked {
            return Err(Fault::Protocol("a client has to mask its frames, and a server must not"));
        }
        if opcode.is_control() && (!is_last || length_bytes > 0) {
            return Err(Fault::Protocol("a control frame has to be whole, and may have 125 bytes"));
        }
        if input.len() < head_bytes {
            return Ok(None);
        }
        let (length, mask) = rest[..head_bytes - 2].split_at(length_bytes);
        let long = length.iter().fold(0, |length, byte| length << 8 | u64::from(*byte));
        let length = if length_bytes == 0 { u64::from(second & 0x7f) } else { long };
        if length >> 63 != 0 {
            return Err(Fault::Protocol("the length of a frame has 63 bits"));
        }
        if !opcode.is_control() {
            if (opcode == Opcode::Continuation) != self.message.is_some() {
                return Err(Fault::Protocol("a message has one first frame, and all others continue it"));
            }
            let (_, bytes) = self.message.get_or_insert((opcode, 0));
            if length > message_bytes_max.saturating_sub(*bytes) as u64 {
                return Err(Fault::TooLarge);
            }
            *bytes += length as usize;
        }
        let mask = mask.try_into().unwrap_or_default();
        Ok(Some((head_bytes, Frame { opcode, is_last, mask, missing: length as usize })))
    }
}

/// Decodes one direction of a connection into whole messages. It has memory of its own only while one is incomplete.
#[derive(Debug)]
pub struct Decoder {
    reader: Reader,
    message_bytes_max: usize,
    /// The payload so far of the message that is incomplete.
    message: Vec<u8>,
}

impl Decoder {
    /// Decodes what a client sends (`is_masked`) or what a server sends.
    #[must_use]
    pub fn new(is_masked: bool, message_bytes_max: usize) -> Self {
        Self { reader: Reader::new(is_masked), message_bytes_max, message: Vec::new() }
    }

    /// Decodes `input` and passes each event to `on`. Returns how many bytes were consumed: all but the incomplete head
    /// or control frame at the end, which has 139 bytes at most. The caller passes the rest again, followed by more bytes.
    ///
    /// # Errors
    ///
    /// [`Fault`], with which the connection has to be closed.
    pub fn decode(&mut self, mut input: &mut [u8], on: &mut dyn FnMut(Event<'_>)) -> Result<usize, Fault> {
        let length = input.len();
        while let Some(part) = self.reader.next(&mut input, self.message_bytes_max)? {
            match part {
                Part::Message { is_text, bytes, missing: Some(0) } if self.message.is_empty() => {
                    on(message(is_text, bytes)?)
                }
                Part::Message { is_text, bytes, missing } => {
                    self.message.extend_from_slice(bytes);
                    if missing == Some(0) {
                        on(message(is_text, &std::mem::take(&mut self.message))?);
                    }
                }
                Part::Ping(payload) => on(Event::Ping(payload)),
                Part::Pong => on(Event::Pong),
                Part::Close(code, _) => on(Event::Close(code)),
            }
        }
        Ok(length - input.len())
    }
}

fn message(is_text: bool, payload: &[u8]) -> Result<Event<'_>, Fault> {
    if is_text { text(payload).map(Event::Text) } else { Ok(Event::Binary(payload)) }
}

/// Checks the payload of a text.
///
/// # Errors
///
/// [`Fault::Encoding`] if it is not UTF-8.
pub fn text(payload: &[u8]) -> Result<&str, Fault> {
    std::str::from_utf8(payload).map_err(|_| Fault::Encoding)
}

fn control(opcode: Opcode, payload: &[u8]) -> Result<Part<'_>, Fault> {
    Ok(match (opcode, payload) {
        (Opcode::Ping, _) => Part::Ping(payload),
        (Opcode::Pong, _) => Part::Pong,
        (_, []) => Part::Close(None, ""),
        (_, [high, low, reason @ ..]) => match u16::from_be_bytes([*high, *low]) {
            code @ (1000..=1003 | 1007..=1014 | 3000..=4999) => Part::Close(Some(code), text(reason)?),
            _ => return Err(Fault::Protocol("a close frame has a code that must not be sent")),
        },
        (_, [_]) => return Err(Fault::Protocol("the code of a close frame has two bytes")),
    })
}

/// The mask for what follows after this many bytes.
fn rotated(mut mask: [u8; 4], bytes: usize) -> [u8; 4] {
    mask.rotate_left(bytes % 4);
    mask
}

fn unmask(payload: &mut [u8], mask: [u8; 4]) {
    if mask == [0; 4] {
        return;
    }
    // A loop over bytes would take a fifth of a small publication's time.
    let word_mask = u64::from(u32::from_ne_bytes(mask)) * 0x1_0000_0001;
    let (words, rest) = payload.as_chunks_mut();
    for word in words {
        *word = (u64::from_ne_bytes(*word) ^ word_mask).to_ne_bytes();
    }
    for (at, byte) in rest.iter_mut().enumerate() {
        *byte ^= mask[at % 4];
    }
}

/// Appends a frame with a whole message, or a control frame. A client has to choose a random mask for each; a server has
/// none.
pub fn append(out: &mut Vec<u8>, opcode: Opcode, payload: &[u8], mask: Option<[u8; 4]>) {
    append_head(out, opcode, payload.len(), mask);
    append_payload(out, payload, mask);
}

/// Appends the head of such a frame. Its payload follows with [`append_payload`].
#[inline]
pub fn append_head(out: &mut Vec<u8>, opcode: Opcode, payload_bytes: usize, mask: Option<[u8; 4]>) {
    let mask_bit = if mask.is_some() { 0x80 } else { 0 };
    out.push(0x80 | opcode as u8);
    match payload_bytes {
        length @ 0..126 => out.push(mask_bit | length as u8),
        length @ 126..0x1_0000 => {
            out.push(mask_bit | 126);
            out.extend_from_slice(&(length as u16).to_be_bytes());
        }
        length => {
            out.push(mask_bit | 127);
            out.extend_from_slice(&(length as u64).to_be_bytes());
        }
    }
    if let Some(mask) = mask {
        out.extend_from_slice(&mask);
    }
}

/// Appends a payload or a piece of it. The length of each piece but the last has to be a multiple of four.
#[inline]
pub fn append_payload(out: &mut Vec<u8>, payload: &[u8], mask: Option<[u8; 4]>) {
    let start = out.len();
    out.extend_from_slice(payload);
    if let Some(mask) = mask {
        unmask(&mut out[start..], mask);
    }
}

/// Appends the frame that closes a connection, with as much of the reason as fits.
pub fn append_close(out: &mut Vec<u8>, code: u16, reason: &str, mask: Option<[u8; 4]>) {
    let reason = &reason[..reason.floor_char_boundary(CONTROL_BYTES_MAX - 2)];
    append(out, Opcode::Close, &[&code.to_be_bytes(), reason.as_bytes()].concat(), mask);
}

#[cfg(test)]
mod tests {
    use super::*;

    const MASK: [u8; 4] = [1, 2, 3, 4];

    /// The events of an input that arrives in pieces of this size.
    fn events(input: &[u8], piece: usize, is_masked: bool) -> Result<Vec<String>, Fault> {
        let (mut decoder, mut events, mut rest) = (Decoder::new(is_masked, 70_000), Vec::new(), Vec::new());
        for bytes in input.chunks(piece) {
            rest.extend_from_slice(bytes);
            let consumed = decoder.decode(&mut rest, &mut |event| {
                let mut text = format!("{event:?}");
                text.truncate(60);
                events.push(text);
            })?;
            rest.drain(..consumed);
            assert!(rest.len() < 140, "only a head or a control frame is kept outside");
        }
        Ok(events)
    }

    #[test]
    fn a_mask_repeats_over_a_payload_of_any_length() {
        for length in 0..40 {
            let mut payload = vec![0xf0; length];
            unmask(&mut payload, [1, 2, 3, 4]);
            assert_eq!(payload, [0xf1, 0xf2, 0xf3, 0xf4].repeat(10)[..length]);
        }
    }

    #[test]
    fn messages_arrive_however_they_are_split() {
        for mask in [None, Some(MASK)] {
            let mut input = Vec::new();
            append(&mut input, Opcode::Text, "é".as_bytes(), mask);
            append(&mut input, Opcode::Binary, &[7; 300], mask);
            append(&mut input, Opcode::Binary, &[8; 66_000], mask);
            // A message in three parts, with a ping between them.
            let start = input.len();
            append(&mut input, Opcode::Text, b"a", mask);
            input[start] &= 0x7f;
            append(&mut input, Opcode::Ping, b"p", mask);
            let start = input.len();
            append(&mut input, Opcode::Continuation, b"b", mask);
            input[start] &= 0x7f;
            append(&mut input, Opcode::Continuation, b"c", mask);
            append(&mut input, Opcode::Pong, b"", mask);
            append_close(&mut input, 1000, &"é".repeat(100), mask);
            let whole = events(&input, usize::MAX, mask.is_some()).expect("valid");
            assert_eq!(whole.len(), 7);
            assert_eq!((&*whole[0], &*whole[3], &*whole[4]), ("Text(\"é\")", "Ping([112])", "Text(\"abc\")"));
            assert_eq!((&*whole[5], &*whole[6]), ("Pong", "Close(Some(1000))"));
            for piece in [1, 2, 3, 7, 100, 4096] {
                assert_eq!(events(&input, piece, mask.is_some()), Ok(whole.clone()), "{piece}");
            }
        }
    }

    #[test]
    fn whoever_breaks_the_protocol_is_told_how() {
        for (input, code) in [
            (&[0x83, 0][..], 1002),
            (&[0xc2, 0], 1002),
            (&[0x82, 0x80, 1, 2, 3, 4], 1002),
            (&[0x80, 0], 1002),
            (&[0x02, 1, 0, 0x82, 0], 1002),
            (&[0x09, 0], 1002),
            (&[0x89, 126, 0, 126], 1002),
            (&[0x88, 1, 3], 1002),
            (&[0x88, 2, 3, 0xed], 1002),
            (&[0x88, 3, 3, 0xe8, 0xff], 1007),
            (&[0x81, 1, 0xff], 1007),
            (&[0x82, 127, 0, 0, 0, 0, 0, 1, 0x11, 0x71], 1009),
            (&[0x02, 1, 0, 0x80, 127, 0, 0, 0, 0, 0, 1, 0x11, 0x70], 1009),
            (&[0x82, 127, 0x7f, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff], 1009),
            (&[0x82, 127, 0x80, 0, 0, 0, 0, 0, 0, 0], 1002),
        ] {
            for piece in [1, usize::MAX] {
                assert_eq!(events(input, piece, false).map_err(Fault::close_code), Err(code), "{input:x?}");
            }
        }
        assert_eq!(events(&[0x82, 0], 2, true).map_err(Fault::close_code), Err(1002), "a client has to mask");
    }
}
