//! Frames, read in place from a message and written to one.
//!
//! A frame is a CBOR array. Its first element has the kind in its low four bits and the flags of a publication in its
//! high four. What components send each other is opaque: these bytes are passed on as they came.

use std::fmt;

use queen_coop as coop;

use crate::{
    cbor::{self, Invalid, Major, Reader, append_bytes, append_head, append_text},
    value::arguments,
};

/// The id of a frame. Responses and acks repeat it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FrameId(pub [u8; 8]);

impl fmt::Debug for FrameId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", u64::from_le_bytes(self.0))
    }
}

/// The id of the challenge that a broker sends first if it requires keys.
pub const FIRST_CHALLENGE: FrameId = FrameId([0xef, 0xbe, 0xad, 0xde, 0x78, 0x56, 0x34, 0x12]);

/// The longest name of a topic or of a peer, in bytes.
pub const NAME_BYTES_MAX: usize = 1024;

/// How a publication is delivered: the bits of its first element above the kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flags(pub u8);

impl Flags {
    /// The receiver acks it.
    pub const ACKED: u8 = 0x10;
    /// The receiver acks it, and forgets its id with the sender's `ack2`.
    pub const ONCE: u8 = 0x30;
    /// The publisher has put a number into the first four bytes of its id.
    pub const SLOT: u8 = 0x40;
    /// Peers ignore it. This broker sets it to add an id to a publication that has none.
    pub const WITH_ID: u8 = 0x80;

    /// Whether the receiver sends an ack.
    #[must_use]
    pub fn is_acked(self) -> bool {
        self.0 & Self::ACKED != 0
    }

    /// Whether the receiver has to recognise repetitions.
    #[must_use]
    pub fn is_once(self) -> bool {
        self.0 & Self::ONCE == Self::ONCE
    }
}

/// The result of a call or a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Status(pub u8);

impl Status {
    /// It succeeded.
    pub const OK: Self = Self(0);
    /// A command, a name or a registration was refused.
    pub const REFUSED: Self = Self(10);
    /// The data is to be signed.
    pub const CHALLENGE: Self = Self(11);
    /// The method raised an error.
    pub const FAILED: Self = Self(40);
    /// Nobody exposes the method.
    pub const UNKNOWN_METHOD: Self = Self(42);
    /// Nobody who exposes the method can be reached.
    pub const UNAVAILABLE: Self = Self(43);
    /// Only the caller exposes the method.
    pub const ONLY_CALLER: Self = Self(44);
    /// The target is not known.
    pub const UNKNOWN_TARGET: Self = Self(45);
    /// The target cannot be reached.
    pub const TARGET_AWAY: Self = Self(46);
    /// There is no such command.
    pub const UNKNOWN_COMMAND: Self = Self(47);
    /// The name has a key already.
    pub const NAME_TAKEN: Self = Self(60);
}

/// The kinds of frames that carry what components send each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Payload {
    /// The arguments of a publication.
    Publication,
    /// Those of a call.
    Call,
    /// A result.
    Response,
}

impl Payload {
    /// What a message carries, by its first element alone.
    #[must_use]
    pub fn of(message: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(message);
        match reader.array().and_then(|_| reader.unsigned()).ok()? & 15 {
            1 => Some(Self::Publication),
            2 => Some(Self::Call),
            4 => Some(Self::Response),
            _ => None,
        }
    }
}

/// A frame.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Frame<'a> {
    /// The sender tells its name.
    Identity {
        /// Its id.
        id: FrameId,
        /// The name.
        name: &'a str,
        /// Whether the sender listens for links itself.
        is_broker: bool,
    },
    /// Arguments for everybody who subscribes to a topic.
    Publication(Publication<'a>),
    /// A call of a method.
    Call {
        /// Its id.
        id: FrameId,
        /// The method.
        topic: &'a str,
        /// The component to ask, if the caller names one.
        target: Option<&'a str>,
        /// The arguments.
        args: &'a [u8],
    },
    /// A command to the broker.
    Command {
        /// Its id.
        id: FrameId,
        /// What it is about.
        topic: &'a str,
        /// Its name and parameters.
        members: Members<'a>,
    },
    /// The answer to an identity, a call, a command or a registration.
    Response {
        /// The id of what it answers.
        id: FrameId,
        /// Whether that succeeded.
        status: Status,
        /// The result.
        data: Option<&'a [u8]>,
    },
    /// A publication has arrived.
    Ack(FrameId),
    /// The sender has seen the ack.
    Ack2(FrameId),
    /// The sender's key is to be forgotten.
    Unregister(FrameId),
    /// A key for a name.
    Register {
        /// Its id.
        id: FrameId,
        /// The name.
        name: &'a str,
        /// What allows the registration.
        pin: &'a str,
        /// A public key as PEM or DER.
        key: &'a [u8],
    },
    /// The proof that the sender has the key of its name.
    Attestation {
        /// The id of the challenge.
        id: FrameId,
        /// The name.
        name: &'a str,
        /// The signature of the challenge and the name.
        signature: &'a [u8],
        /// Whether the sender listens for links itself.
        is_broker: bool,
    },
}

/// Arguments for everybody who subscribes to a topic.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Publication<'a> {
    /// Its id. It has one as soon as it has a flag.
    pub id: Option<FrameId>,
    /// How it is delivered.
    pub flags: Flags,
    /// The topic.
    pub topic: &'a str,
    /// The arguments.
    pub args: &'a [u8],
}

impl<'a> Frame<'a> {
    /// Reads a message.
    ///
    /// # Errors
    ///
    /// [`Invalid`] if it is no frame. Its sender cannot be trusted to send others.
    pub fn read(message: &'a [u8]) -> Result<Self, Invalid> {
        Self::parse(message, false)
    }

    /// The same for a message that has been read before. This is quick for a publication of any size.
    ///
    /// # Errors
    ///
    /// None that the first reading did not have.
    pub fn read_again(message: &'a [u8]) -> Result<Self, Invalid> {
        Self::parse(message, true)
    }

    fn parse(message: &'a [u8], is_checked: bool) -> Result<Self, Invalid> {
        let mut reader = Reader::new(message);
        let mut elements = reader.array()?.checked_sub(1).ok_or(Invalid)?;
        let first = u8::try_from(reader.unsigned()?).map_err(|_| Invalid)?;
        let (kind, flags) = (first & 15, first & !15);
        let mut next = || {
            elements = elements.checked_sub(1).ok_or(Invalid)?;
            Ok(elements)
        };
        let frame = match (kind, flags) {
            (1, _) => {
                let id = if flags == 0 { None } else { next().and_then(|_| id(&mut reader)).map(Some)? };
                next()?;
                let topic = name(&mut reader)?;
                let is_last = next()? == 0;
                let args = if is_checked && is_last {
                    std::mem::replace(&mut reader, Reader::new(&[])).rest()
                } else {
                    reader.item()?
                };
                Self::Publication(Publication { id, flags: Flags(flags), topic, args })
            }
            (_, 1..) => return Err(Invalid),
            _ => {
                next()?;
                let id = id(&mut reader)?;
                match kind {
                    0 => {
                        next()?;
                        let name = name(&mut reader)?;
                        Self::Identity { id, name, is_broker: next().is_ok() && is_broker(&mut reader)? }
                    }
                    2 => {
                        next()?;
                        let topic = name(&mut reader)?;
                        next()?;
                        let target = if reader.peek()?.is_null() {
                            reader.item().map(|_| None)?
                        } else {
                            Some(name(&mut reader)?)
                        };
                        next()?;
                        Self::Call { id, topic, target, args: reader.item()? }
                    }
                    3 => {
                        next()?;
                        let topic = name(&mut reader)?;
                        next()?;
                        Self::Command { id, topic, members: Members(reader.item()?) }
                    }
                    4 => {
                        next()?;
                        let status = Status(u8::try_from(reader.unsigned()?).map_err(|_| Invalid)?);
                        let data = if next().is_ok() { Some(reader.item()?) } else { None };
                        Self::Response { id, status, data }
                    }
                    5 => Self::Ack(id),
                    6 => Self::Ack2(id),
                    9 => Self::Unregister(id),
                    10 => {
                        next()?;
                        let name = name(&mut reader)?;
                        next()?;
                        let pin = reader.text()?;
                        next()?;
                        let key = if reader.peek()?.major == Major::Text {
                            reader.text()?.as_bytes()
                        } else {
                            reader.bytes()?
                        };
                        Self::Register { id, name, pin, key }
                    }
                    11 => {
                        next()?;
                        let name = name(&mut reader)?;
                        next()?;
                        let signature = reader.bytes()?;
                        Self::Attestation { id, name, signature, is_broker: next().is_ok() && is_broker(&mut reader)? }
                    }
                    _ => return Err(Invalid),
                }
            }
        };
        // Later versions may add elements.
        while next().is_ok() {
            reader.item()?;
        }
        if reader.rest().is_empty() { Ok(frame) } else { Err(Invalid) }
    }
}

/// Reads the name of a topic or of a peer.
fn name<'a>(reader: &mut Reader<'a>) -> Result<&'a str, Invalid> {
    reader.text().ok().filter(|name| name.len() <= NAME_BYTES_MAX).ok_or(Invalid)
}

fn id(reader: &mut Reader<'_>) -> Result<FrameId, Invalid> {
    reader.bytes()?.try_into().map(FrameId).map_err(|_| Invalid)
}

/// Whether the ports in an identity say that its sender listens.
fn is_broker(reader: &mut Reader<'_>) -> Result<bool, Invalid> {
    let meta = reader.item()?;
    Ok(Reader::new(meta).map().is_ok_and(|ports| ports > 0))
}

/// The map of a command, as it came.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Members<'a>(pub &'a [u8]);

impl<'a> Members<'a> {
    /// All members whose key is a text, each with the bytes of its value. [`Invalid`] if this is no map.
    pub fn iter(self) -> Result<impl Iterator<Item = (&'a str, &'a [u8])>, Invalid> {
        let mut reader = Reader::new(self.0);
        let count = match reader.head()? {
            cbor::Head { major: Major::Map, argument, .. } => argument.unwrap_or(u64::MAX),
            _ => return Err(Invalid),
        };
        // The frame was read as a whole, so every item is valid, and only the end of the map ends the iteration early.
        let pairs = (0..count).map_while(move |_| Some((reader.item().ok()?, reader.item().ok()?)));
        Ok(pairs.filter_map(|(key, value)| Some((Reader::new(key).text().ok()?, value))))
    }

    /// The value of a member, if there is one.
    #[must_use]
    pub fn get(self, name: &str) -> Option<&'a [u8]> {
        self.iter().ok()?.find(|(key, _)| *key == name).map(|(_, value)| value)
    }

    /// A member that is a text.
    #[must_use]
    pub fn text(self, name: &str) -> Option<&'a str> {
        Reader::new(self.get(name)?).text().ok()
    }
}

/// Writes a frame of this kind with an id and `more` other elements, which follow.
fn begin(first: u8, id: FrameId, more: u64) -> Vec<u8> {
    let mut out = Vec::with_capacity(64);
    append_head(Major::Array, 2 + more, &mut out);
    append_head(Major::Unsigned, first.into(), &mut out);
    append_bytes(&id.0, &mut out);
    out
}

/// Writes an identity. `port` is the port on which the sender listens, if it does.
#[must_use]
pub fn identity(id: FrameId, name: &str, port: Option<u16>) -> Vec<u8> {
    let mut out = begin(0, id, 2);
    append_text(name, &mut out);
    append_ports(port, &mut out);
    out
}

fn append_ports(port: Option<u16>, out: &mut Vec<u8>) {
    append_head(Major::Map, port.is_some().into(), out);
    if let Some(port) = port {
        append_text("ws", out);
        append_head(Major::Unsigned, port.into(), out);
    }
}

/// Writes the proof for a challenge.
#[must_use]
pub fn attestation(id: FrameId, name: &str, signature: &[u8], port: Option<u16>) -> Vec<u8> {
    let mut out = begin(11, id, 3);
    append_text(name, &mut out);
    append_bytes(signature, &mut out);
    append_ports(port, &mut out);
    out
}

/// Writes a response. `data` is an item, or nothing.
#[must_use]
pub fn response(id: FrameId, status: Status, data: &[u8]) -> Vec<u8> {
    let mut out = begin(4, id, 1 + u64::from(!data.is_empty()));
    append_head(Major::Unsigned, status.0.into(), &mut out);
    out.extend_from_slice(data);
    out
}

/// Writes a response whose data is a text.
#[must_use]
pub fn text_response(id: FrameId, status: Status, text: &str) -> Vec<u8> {
    let mut data = Vec::with_capacity(9 + text.len());
    append_text(text, &mut data);
    response(id, status, &data)
}

/// Writes an ack.
#[must_use]
pub fn ack(id: FrameId) -> Vec<u8> {
    begin(5, id, 0)
}

/// Writes the answer to an ack.
#[must_use]
pub fn ack2(id: FrameId) -> Vec<u8> {
    begin(6, id, 0)
}

/// Writes a call without a target.
#[must_use]
pub fn call(id: FrameId, topic: &str, args: &[u8]) -> Vec<u8> {
    let mut out = begin(2, id, 3);
    append_text(topic, &mut out);
    out.push(cbor::NULL);
    out.extend_from_slice(args);
    out
}

/// Writes a publication, and spends as it does.
#[must_use]
pub fn publication(publication: &Publication<'_>) -> Vec<u8> {
    let mut out = match publication.id {
        Some(id) => begin(1 | publication.flags.0, id, 2),
        None => vec![0x83, 1],
    };
    append_text(publication.topic, &mut out);
    coop::append(&mut out, publication.args);
    out
}

/// Writes a publication to those who subscribe to a pattern: the topic comes before the arguments.
#[must_use]
pub fn matched_publication(pattern: &str, topic: &str, args: &[u8]) -> Vec<u8> {
    let mut out = vec![0x83, 1];
    append_text(pattern, &mut out);
    let (count, rest) = arguments(args);
    append_head(Major::Array, 1 + count, &mut out);
    append_text(topic, &mut out);
    out.extend_from_slice(rest);
    out
}

/// Writes a command. `members` are pairs of a name and an item.
#[must_use]
pub fn command(id: FrameId, topic: &str, members: &[(&str, &[u8])]) -> Vec<u8> {
    let mut out = begin(3, id, 2);
    append_text(topic, &mut out);
    append_head(Major::Map, members.len() as u64, &mut out);
    for (name, value) in members {
        append_text(name, &mut out);
        out.extend_from_slice(value);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(hex: &str) -> Vec<u8> {
        (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).expect("hex")).collect()
    }

    fn id_of(hex: &str) -> FrameId {
        FrameId(bytes(hex).try_into().expect("8 bytes"))
    }

    /// Frames that the published Python package has sent.
    #[test]
    fn frames_of_the_python_package_are_read_and_written_alike() {
        let message = bytes("850248192915ecd0c5c38b63616464f6820304");
        let id = id_of("192915ecd0c5c38b");
        let args = [0x82, 3, 4];
        assert_eq!(Frame::read(&message), Ok(Frame::Call { id, topic: "add", target: None, args: &args }));
        assert_eq!(call(id, "add", &args), message);

        let message = bytes("850248192915ecd0c5c38b6361646463657831820304");
        assert_eq!(Frame::read(&message), Ok(Frame::Call { id, topic: "add", target: Some("ex1"), args: &args }));

        let message = bytes("840448192915ecd0c5c38b0007");
        assert_eq!(Frame::read(&message), Ok(Frame::Response { id, status: Status::OK, data: Some(&[7]) }));
        assert_eq!(response(id, Status::OK, &[7]), message);

        let message = bytes("840448f07aefc80d5fb5661828666b61626f6f6d");
        assert_eq!(text_response(id_of("f07aefc80d5fb566"), Status::FAILED, "kaboom"), message);

        let message = bytes("84004825a352c28d31b58b6142a16277731946d3");
        let id = id_of("25a352c28d31b58b");
        assert_eq!(Frame::read(&message), Ok(Frame::Identity { id, name: "B", is_broker: true }));
        assert_eq!(identity(id, "B", Some(18_131)), message);
        let component = bytes("84004898ed122e779dc29963657831a0");
        assert!(matches!(Frame::read(&component), Ok(Frame::Identity { name: "ex1", is_broker: false, .. })));
    }

    #[test]
    fn publications_keep_their_flags_and_ids() {
        let message = bytes("830162743187016161fb4004000000000000f6f5a1616b820102420102");
        let Ok(Frame::Publication(plain)) = Frame::read(&message) else { panic!("a publication") };
        assert_eq!((plain.id, plain.flags, plain.topic), (None, Flags(0), "t1"));
        assert_eq!(publication(&plain), message);
        for (message, is_once, has_slot) in [
            ("8411484e531b6aa0dbf64061718101", false, false),
            ("8418314882aeff3ac2c2192061718102", true, false),
            ("8418514844332211bffa47bf61718104", false, true),
        ] {
            let message = bytes(message);
            let Ok(Frame::Publication(read)) = Frame::read(&message) else { panic!("a publication") };
            assert!(read.flags.is_acked());
            assert_eq!((read.flags.is_once(), read.flags.0 & Flags::SLOT != 0), (is_once, has_slot));
            assert_eq!(publication(&read), message);
        }
        assert_eq!(ack(id_of("4e531b6aa0dbf640")), bytes("8205484e531b6aa0dbf640"));
        assert_eq!(ack2(id_of("82aeff3ac2c21920")), bytes("82064882aeff3ac2c21920"));
    }

    #[test]
    fn the_members_of_a_command_are_found_by_name() {
        let flooded = "840348e702e2d24bec30fd627431a463636d6469737562736372696265686d73675f66726f6dfb000000000000000065726d61726b\
                       81c250583540cc6a4e42d78ff539c3bb04c6ff65746f7563688163657831";
        let message = bytes(flooded);
        let Ok(Frame::Command { topic: "t1", members, .. }) = Frame::read(&message) else { panic!("a command") };
        assert_eq!(members.text("cmd"), Some("subscribe"));
        assert_eq!(members.get("touch"), Some(&[0x81, 0x63, b'e', b'x', b'1'][..]));
        assert_eq!(members.get("rmark").map(<[u8]>::len), Some(19));
        assert_eq!(members.get("cid"), None);
        let expose = bytes("840348d98fa918e47b576f63616464a163636d64666578706f7365");
        assert_eq!(command(id_of("d98fa918e47b576f"), "add", &[("cmd", b"\x66expose")]), expose);
    }

    #[test]
    fn a_match_has_the_topic_before_its_arguments() {
        for (args, expected) in [
            (&[0x81, 21][..], &b"\x82\x63r/a\x15"[..]),
            (&[21], b"\x82\x63r/a\x15"),
            (&[cbor::NULL], b"\x82\x63r/a\xf6"),
            (&[0x80], b"\x81\x63r/a"),
            (&[0x9f, 1, 2, 0xff], b"\x83\x63r/a\x01\x02"),
            (&[0xd9, 0xd9, 0xf7, 0x81, 21], b"\x82\x63r/a\x15"),
        ] {
            let message = matched_publication("r/*", "r/a", args);
            let Ok(Frame::Publication(read)) = Frame::read(&message) else { panic!("a publication") };
            assert_eq!((read.topic, read.args), ("r/*", expected));
        }
    }

    #[test]
    fn what_is_no_frame_is_refused() {
        for message in [
            "",
            "80",
            "01",
            "8101",
            "8204",
            "82054101",
            "8205481122334455667788ff",
            "820f481122334455667788",
            "83016161",
            "8301016101",
            "840248112233445566778861616101",
            "8211481122334455667788",
            "8215481122334455667788",
        ] {
            assert_eq!(Frame::read(&bytes(message)), Err(Invalid), "{message}");
        }
    }
}
