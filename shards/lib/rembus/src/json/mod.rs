//! Frames and payloads in JSON, for peers that write text messages and for queues.
//!
//! The router knows CBOR only. A message of such a peer is translated as soon as it arrives, and what goes to the peer
//! just before it leaves. No value becomes a tree: a translation takes the memory of its result.
//!
//! | JSON | CBOR |
//! |---|---|
//! | an integer | an integer or a bignum, exactly |
//! | any other number | the nearest double; outside the range of doubles a decimal fraction |
//! | an object | a map whose keys are texts, in the same order |
//! | `{"$cbor": "…"}` | the item that is there in base64: whatever JSON cannot say |

mod decimal;
mod from_cbor;
mod sink;
mod to_cbor;
mod tokens;

use base64::{Engine as _, engine::general_purpose::STANDARD};

pub use self::from_cbor::looks_opaque;
use self::{
    from_cbor::{Measured, Numbers},
    tokens::Json,
};
use crate::{
    cbor::{self, DEPTH_MAX, Invalid, Major, Reader, append_bytes, append_head, append_text},
    frame::{Flags, Frame, FrameId, Publication, Status},
    value::{Value, arguments},
};

/// The member of an object that stands for CBOR.
pub const OPAQUE: &str = "$cbor";

/// The most digits of a number that is not a double. The time to convert one grows with the square of its digits.
pub const DIGITS_MAX: usize = 10_000;

/// The longest text that is written, in bytes: that of the largest message. A byte of CBOR may become 17 of JSON.
pub const TEXT_BYTES_MAX: usize = 60 << 20;

/// The longest beginning of an item.
const HEAD_BYTES_MAX: usize = 9;

/// The method of an identity, which has no topic.
const IDENTITY: &str = "__identity__";

/// The names of the member that says what kind of frame a message is: Python's and Julia's.
const KIND: [&str; 2] = ["type", "__type__"];

/// Why something cannot be translated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum Error {
    /// A text is not JSON.
    #[error("the text is not JSON")]
    NotJson,
    /// A message is no frame.
    #[error("the message is no Rembus frame")]
    NoFrame,
    /// A value is nested deeper than a frame may be.
    #[error("a value is nested too deeply: a frame has at most {DEPTH_MAX} levels")]
    TooDeep,
    /// A string has an escape for half of a surrogate pair, which UTF-8 cannot say.
    #[error("a string has half of a surrogate pair, which CBOR cannot carry")]
    LoneSurrogate,
    /// A number is too long, or its exponent too large.
    #[error("a number has more than {DIGITS_MAX} digits, or an exponent beyond 32 bits")]
    Number,
    /// The text would be longer than [`TEXT_BYTES_MAX`].
    #[error("a value takes more than {} MiB as JSON", TEXT_BYTES_MAX >> 20)]
    TooLarge,
    /// The caller has no memory for the result.
    #[error("there is no memory for the translated message")]
    NoRoom,
}

/// A callback that gets the size of a result before it is allocated, and returns whether there is memory for it. A
/// later call with a larger size replaces the earlier one.
pub type HasRoom<'a> = &'a mut dyn FnMut(usize) -> bool;

impl Error {
    /// Whether the input is valid, and has a value that the other encoding cannot take.
    #[must_use]
    pub fn is_about_a_value(self) -> bool {
        !matches!(self, Self::NotJson | Self::NoFrame | Self::NoRoom)
    }
}

impl From<Invalid> for Error {
    fn from(_: Invalid) -> Self {
        Self::NoFrame
    }
}

/// Decodes the text of an [`OPAQUE`] member. `None` unless it is exactly one CBOR item: anything else would break the
/// frame, so it stays an object.
fn opaque_item(text: &str) -> Option<Vec<u8>> {
    let bytes = STANDARD.decode(text).ok()?;
    Reader::new(&bytes).item().is_ok_and(|item| item.len() == bytes.len()).then_some(bytes)
}

/// An element of a frame that is being written.
enum Element<'a> {
    Text(&'a str),
    Bytes(&'a [u8]),
    /// A member that is missing is null.
    Value(Option<Json<'a>>),
}

/// Translates a text message to a frame in CBOR.
///
/// # Errors
///
/// If it is no frame, or has a value that CBOR cannot carry.
pub fn to_frame(text: &str) -> Result<Vec<u8>, Error> {
    to_frame_within(text, &mut |_| true)
}

/// The same, if there is room for the frame.
///
/// # Errors
///
/// Also [`Error::NoRoom`].
pub fn to_frame_within(text: &str, has_room: HasRoom<'_>) -> Result<Vec<u8>, Error> {
    use Element::{Bytes, Text, Value};

    let mut write = |first, id, more: &[Element<'_>]| write(first, id, more, has_room);
    let message = Json::check(text.strip_prefix('\u{feff}').unwrap_or(text).as_bytes())?;
    let [id, method, params, result, error] = message.members(["id", "method", "params", "result", "error"]);
    let id = id.map(id_of).transpose()?;
    let body = params.or(result).or(error).ok_or(Error::NoFrame)?;
    let [kind, other_kind, data, cid, meta, sts, pin, key, signature] =
        body.members([KIND[0], KIND[1], "data", "cid", "meta", "sts", "pin", "key_val", "signature"]);
    let method = || text_of(method);
    let Some(kind) = kind.or(other_kind) else {
        // A list of arguments: a call if it has an id, and a publication otherwise.
        return match id {
            Some(_) => write(2, id, &[Text(&method()?), Value(None), Value(Some(body))]),
            None => write(1, None, &[Text(&method()?), Value(Some(body))]),
        };
    };
    let kind = kind.as_u64().and_then(|kind| u8::try_from(kind).ok()).ok_or(Error::NoFrame)?;
    let bytes_of = |member| STANDARD.decode(&*text_of(member)?).map_err(|_| Error::NoFrame);
    match kind {
        _ if id.is_none() => Err(Error::NoFrame),
        0 => write(kind, id, &[Value(cid), Value(meta)]),
        3 => write(kind, id, &[Text(&method()?), Value(data)]),
        4 => write(kind, id, &[Value(sts), Value(data)]),
        5 | 6 | 9 => write(kind, id, &[]),
        10 => write(kind, id, &[Text(&method()?), Text(&text_of(pin)?), Bytes(&bytes_of(key)?)]),
        11 => write(kind, id, &[Text(&method()?), Bytes(&bytes_of(signature)?), Value(meta)]),
        // A publication with its flags.
        flags if flags & 15 == 0 => write(flags | 1, id, &[Text(&method()?), Value(data)]),
        _ => Err(Error::NoFrame),
    }
}

fn text_of(member: Option<Json<'_>>) -> Result<std::borrow::Cow<'_, str>, Error> {
    member.and_then(Json::as_text).ok_or(Error::NoFrame)
}

/// The number of an id, which some peers write as a text.
fn id_of(value: Json<'_>) -> Result<FrameId, Error> {
    let number = value.as_u64().or_else(|| value.as_text()?.parse().ok()).ok_or(Error::NoFrame)?;
    Ok(FrameId(number.to_le_bytes()))
}

/// Writes a frame: its first element, its id, and the others.
fn write(first: u8, id: Option<FrameId>, more: &[Element<'_>], has_room: HasRoom<'_>) -> Result<Vec<u8>, Error> {
    let mut out = Vec::with_capacity(64);
    append_head(Major::Array, (1 + usize::from(id.is_some()) + more.len()) as u64, &mut out);
    append_head(Major::Unsigned, first.into(), &mut out);
    if let Some(id) = id {
        append_bytes(&id.0, &mut out);
    }
    for element in more {
        match element {
            Element::Text(text) => {
                reserve(&mut out, HEAD_BYTES_MAX + text.len(), has_room)?;
                append_text(text, &mut out);
            }
            Element::Bytes(bytes) => {
                reserve(&mut out, HEAD_BYTES_MAX + bytes.len(), has_room)?;
                append_bytes(bytes, &mut out);
            }
            Element::Value(value) => to_cbor::append(value.unwrap_or(Json::NULL), DEPTH_MAX, &mut out, has_room)?,
        }
    }
    Ok(out)
}

/// A text message that is being written: what comes before its value, and after it.
struct Message<'a> {
    before: String,
    value: Option<&'a [u8]>,
    after: String,
}

/// Translates a frame in CBOR to a text message.
///
/// # Errors
///
/// If it is no frame that a peer gets, or the text would be too long.
pub fn from_frame(message: &[u8]) -> Result<String, Error> {
    from_frame_within(message, &mut |_| true)
}

/// The same, if there is room for the text.
///
/// # Errors
///
/// Also [`Error::NoRoom`].
pub fn from_frame_within(message: &[u8], has_room: HasRoom<'_>) -> Result<String, Error> {
    let begin = |id: FrameId| format!(r#""id":{},"jsonrpc":"2.0""#, u64::from_le_bytes(id.0));
    let request = |id, topic| format!(r#"{{{},"method":{},"params":"#, begin(id), quoted(topic));
    let whole = |before| Message { before, value: None, after: String::new() };
    let around = |before, value, after| Message { before, value: Some(value), after };
    let message = match Frame::read(message)? {
        Frame::Identity { id, name, is_broker } => {
            let meta = if is_broker { r#"{"ws":0}"# } else { "{}" };
            whole(format!(r#"{}{{"cid":{},"meta":{meta},"type":0}}}}"#, request(id, IDENTITY), quoted(name)))
        }
        Frame::Publication(Publication { id: Some(id), flags, topic, args }) if flags.is_acked() => {
            let (open, close) = brackets(!is_list(args));
            let before = format!(r#"{}{{"data":{open}"#, request(id, topic));
            around(before, args, format!(r#"{close},"type":{}}}}}"#, flags.0 & Flags::ONCE))
        }
        Frame::Publication(Publication { topic, args, .. }) => return from_unacked(topic, args, has_room),
        Frame::Call { id, topic, args, .. } => {
            let (open, close) = brackets(names_a_kind(args));
            around(request(id, topic) + open, args, format!("{close}}}"))
        }
        Frame::Command { id, topic, members } => {
            around(request(id, topic) + r#"{"data":"#, members.0, r#","type":3}}"#.to_owned())
        }
        Frame::Response { id, status, data } => {
            let (data, rest) = (data.unwrap_or(&[cbor::NULL]), format!(r#","sts":{},"type":4}}"#, status.0));
            if [Status::OK, Status::CHALLENGE].contains(&status) {
                around(format!(r#"{{{},"result":{{"data":"#, begin(id)), data, rest + "}")
            } else {
                around(r#"{"error":{"data":"#.to_owned(), data, format!("{rest},{}}}", begin(id)))
            }
        }
        Frame::Ack(id) => whole(format!(r#"{{{},"result":{{"type":5}}}}"#, begin(id))),
        Frame::Ack2(id) => whole(format!(r#"{{{},"result":{{"type":6}}}}"#, begin(id))),
        Frame::Unregister(id) => whole(format!(r#"{{{},"params":{{"type":9}}}}"#, begin(id))),
        // Only the broker gets these.
        Frame::Register { .. } | Frame::Attestation { .. } => return Err(Error::NoFrame),
    };
    let Message { before, value, after } = message;
    let Some(value) = value else { return Ok(before) };
    let value = Measured::new(value, Numbers::UpToDoubles)?;
    let mut out = buffer(before.len() + value.bytes + after.len(), has_room)?;
    out.extend_from_slice(before.as_bytes());
    value.append(&mut out);
    out.extend_from_slice(after.as_bytes());
    Ok(into_text(out))
}

/// A publication without an ack has its arguments twice: the Python package reads `data`, and writes `params`.
fn from_unacked(topic: &str, args: &[u8], has_room: HasRoom<'_>) -> Result<String, Error> {
    let (open, close) = brackets(!is_list(args));
    let (before, after) = (format!(r#"{{"data":{open}"#), format!("{close}}}"));
    let between = format!(r#"{close},"jsonrpc":"2.0","method":{},"params":{open}"#, quoted(topic));
    let value = Measured::new(args, Numbers::UpToDoubles)?;
    let mut out = buffer(before.len() + between.len() + after.len() + 2 * value.bytes, has_room)?;
    out.extend_from_slice(before.as_bytes());
    value.append(&mut out);
    let written = before.len()..out.len();
    out.extend_from_slice(between.as_bytes());
    out.extend_from_within(written);
    out.extend_from_slice(after.as_bytes());
    Ok(into_text(out))
}

fn brackets(are_needed: bool) -> (&'static str, &'static str) {
    if are_needed { ("[", "]") } else { ("", "") }
}

fn is_list(args: &[u8]) -> bool {
    matches!(Value::read(&mut Reader::new(args)), Ok(Value::List(_)))
}

/// Whether the only argument of a call is a map that would make the message another kind of frame.
fn names_a_kind(args: &[u8]) -> bool {
    let mut reader = Reader::new(args);
    let Ok(Value::Map(mut length)) = Value::read(&mut reader) else { return false };
    while length.has_more(&mut reader) == Ok(true)
        && let (Ok(key), Ok(_)) = (reader.item(), reader.item())
    {
        if matches!(Value::read(&mut Reader::new(key)), Ok(Value::Text(name)) if KIND.contains(&&*name)) {
            return true;
        }
    }
    false
}

fn quoted(text: &str) -> String {
    serde_json::to_string(text).expect("any text is a string")
}

/// A buffer for a text of this size.
fn buffer(bytes: usize, has_room: HasRoom<'_>) -> Result<Vec<u8>, Error> {
    if bytes > TEXT_BYTES_MAX {
        return Err(Error::TooLarge);
    }
    let mut out = Vec::new();
    reserve(&mut out, bytes, has_room).map(|()| out)
}

fn reserve(out: &mut Vec<u8>, bytes: usize, has_room: HasRoom<'_>) -> Result<(), Error> {
    if has_room(out.len() + bytes) && out.try_reserve_exact(bytes).is_ok() { Ok(()) } else { Err(Error::NoRoom) }
}

fn into_text(bytes: Vec<u8>) -> String {
    String::from_utf8(bytes).expect("texts were checked, and the rest is ASCII")
}

/// Translates the arguments of a publication to the payload of a message: JSON text. Also returns whether it is a list of
/// the arguments. Otherwise it is the only argument.
///
/// # Errors
///
/// If `args` is no item, or the text would be too long.
pub fn to_payload(args: &[u8]) -> Result<(String, bool), Error> {
    to_payload_within(args, &mut |_| true).map(|(payload, is_list)| (into_text(payload), is_list))
}

/// The same as bytes, if there is room for them.
///
/// # Errors
///
/// Also [`Error::NoRoom`].
pub fn to_payload_within(args: &[u8], has_room: HasRoom<'_>) -> Result<(Vec<u8>, bool), Error> {
    let args = Reader::new(args).item()?;
    let (count, items) = arguments(args);
    let value = Measured::new(if count == 1 { items } else { args }, Numbers::All)?;
    let mut out = buffer(value.bytes, has_room)?;
    value.append(&mut out);
    Ok((out, count != 1))
}

/// Translates the payload of a message to arguments, the other way round.
///
/// # Errors
///
/// If it is not JSON, or has a value that CBOR cannot carry.
pub fn from_payload(payload: &[u8], is_list: bool) -> Result<Vec<u8>, Error> {
    from_payload_within(payload, is_list, &mut |_| true)
}

/// The same, if there is room for the arguments.
///
/// # Errors
///
/// Also [`Error::NoRoom`].
pub fn from_payload_within(payload: &[u8], is_list: bool, has_room: HasRoom<'_>) -> Result<Vec<u8>, Error> {
    let value = Json::check(payload)?;
    let mut args = Vec::new();
    if !is_list {
        append_head(Major::Array, 1, &mut args);
    }
    to_cbor::append(value, DEPTH_MAX - u32::from(!is_list), &mut args, has_room)?;
    Ok(args)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame;

    const ID: FrameId = FrameId([7, 0, 0, 0, 0, 0, 0, 0]);

    /// Both ways, for the frames that go both ways.
    #[test]
    fn frames_are_translated_and_back() {
        let publication = |flags, id| {
            frame::publication(&Publication { id, flags: Flags(flags), topic: "t", args: b"\x82\x01\x61a" })
        };
        for (text, message) in [
            (r#"{"data":[1,"a"],"jsonrpc":"2.0","method":"t","params":[1,"a"]}"#, publication(0, None)),
            (
                r#"{"id":7,"jsonrpc":"2.0","method":"t","params":{"data":[1,"a"],"type":16}}"#,
                publication(Flags::ACKED, Some(ID)),
            ),
            (
                r#"{"id":7,"jsonrpc":"2.0","method":"add","params":[-3,4.5]}"#,
                frame::call(ID, "add", b"\x82\x22\xfb\x40\x12\0\0\0\0\0\0"),
            ),
            (
                r#"{"id":7,"jsonrpc":"2.0","result":{"data":null,"sts":0,"type":4}}"#,
                frame::response(ID, Status::OK, &[cbor::NULL]),
            ),
            (
                r#"{"error":{"data":"no","sts":40,"type":4},"id":7,"jsonrpc":"2.0"}"#,
                frame::text_response(ID, Status::FAILED, "no"),
            ),
            (r#"{"id":7,"jsonrpc":"2.0","result":{"type":5}}"#, frame::ack(ID)),
            (r#"{"id":7,"jsonrpc":"2.0","result":{"type":6}}"#, frame::ack2(ID)),
            (
                r#"{"id":7,"jsonrpc":"2.0","method":"t","params":{"data":{"cmd":"expose"},"type":3}}"#,
                frame::command(ID, "t", &[("cmd", b"\x66expose")]),
            ),
            (
                r#"{"id":7,"jsonrpc":"2.0","method":"__identity__","params":{"cid":"a","meta":{},"type":0}}"#,
                frame::identity(ID, "a", None),
            ),
        ] {
            assert_eq!(to_frame(text), Ok(message.clone()), "{text}");
            assert_eq!(from_frame(&message).as_deref(), Ok(text));
        }
        assert_eq!(to_frame(r#"{"id":"7","result":{"__type__":5}}"#), Ok(frame::ack(ID)), "ids may be texts");
    }

    #[test]
    fn what_json_cannot_say_stays_as_it_is() {
        let args = b"\x83\x42\x01\x02\xd8\x50\x41\x00\xf9\x7c\x00";
        let message = frame::call(ID, "t", args);
        let text = from_frame(&message).expect("a frame");
        assert!(text.contains(r#"[{"$cbor":"QgEC"},{"$cbor":"2FBBAA=="},{"$cbor":"+XwA"}]"#), "{text}");
        assert_eq!(to_frame(&text), Ok(message));
    }

    #[test]
    fn a_payload_is_the_only_argument_or_a_list_of_all() {
        for (args, payload, is_list) in [
            (&b"\x81\x01"[..], "1", false),
            (b"\x82\x01\x02", "[1,2]", true),
            (b"\x81\x82\x01\x02", "[1,2]", false),
            (b"\x80", "[]", true),
            (b"\x81\x42\x01\x02", r#"{"$cbor":"QgEC"}"#, false),
        ] {
            assert_eq!(to_payload(args), Ok((payload.to_owned(), is_list)));
            assert_eq!(from_payload(payload.as_bytes(), is_list).as_deref(), Ok(args), "{payload}");
        }
        assert_eq!(to_payload(b"\x01"), Ok(("1".to_owned(), false)), "a scalar is one argument");
        assert_eq!(from_payload(b"{", false), Err(Error::NotJson));
    }

    #[test]
    fn what_is_no_frame_is_refused() {
        for text in [
            "[]",
            "{}",
            r#"{"id":7}"#,
            r#"{"id":-1,"method":"t","params":[]}"#,
            r#"{"params":[]}"#,
            r#"{"params":{"type":3,"data":{}},"method":"t"}"#,
            r#"{"id":7,"result":{"type":12}}"#,
        ] {
            assert_eq!(to_frame(text), Err(Error::NoFrame), "{text}");
        }
        assert_eq!(to_frame(""), Err(Error::NotJson));
    }
}
