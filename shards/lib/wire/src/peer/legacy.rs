//! Results as bodies of HTTP responses, for brokers of older versions that know no other form.
//!
//! A flag in a request says whether its sender reads typed results. If it does not, the answer is written in this form.
//! An answer that arrives in this form is parsed into a typed result. The module can be removed once no cluster is
//! upgraded from such a version any more.

use std::borrow::Cow;

use super::{
    AckOutcome,
    answer::{ACK_OUTCOMES, Answer},
    ask::Ask,
    codec::{FieldError, Reader, Writer},
};
use crate::json::{
    Scanner,
    write::{Value, member},
};

/// `{"queue":…,"messages":[…]}`
const POPPED: u8 = 2;
/// A status and any other body.
const REPLY: u8 = 3;

/// The queue that the answer to a pop has to name. Answers to other requests need none.
pub(super) fn queue_of(ask: &Ask) -> Box<str> {
    if let Ask::Pop(pop) = ask { pop.queue.as_str().into() } else { Box::default() }
}

/// Writes an answer. `queue` is the queue of the pop that is answered; answers to other requests do not use it.
pub(super) fn write(answer: &Answer, queue: &str, writer: &mut Writer) {
    match answer {
        Answer::Popped { messages, has_claim } => {
            let mut body = Vec::with_capacity(messages.len() + queue.len() + 32);
            Value::new(&mut body).object(|body| {
                member(body, "queue").text(queue);
                member(body, "messages").list(messages);
            });
            writer.u8(POPPED);
            writer.bool(*has_claim);
            writer.bytes(&body, usize::MAX);
        }
        Answer::Replied(payload) => write_reply(writer, |body| member(body, "reply").json(payload)),
        Answer::Acked(results) => write_reply(writer, |body| {
            member(body, "results").array(results, |(id, outcome), value| {
                value.object(|body| {
                    member(body, "id").text(id);
                    member(body, "outcome").plain(outcome.as_str());
                });
            });
        }),
        other => other.write(writer),
    }
}

fn write_reply(writer: &mut Writer, append: impl FnOnce(&mut Vec<u8>)) {
    let mut body = Vec::new();
    Value::new(&mut body).object(append);
    writer.u8(REPLY);
    writer.u16(200);
    writer.bytes(&body, usize::MAX);
}

/// Reads an answer of one of the kinds above; `None` if it is of another kind or cannot be parsed.
pub(super) fn read(kind: u8, reader: &mut Reader<'_>) -> Result<Option<Answer>, FieldError> {
    Ok(match kind {
        POPPED => {
            let (has_claim, body) = (reader.bool()?, reader.bytes(usize::MAX)?);
            messages(body).map(|messages| Answer::Popped { messages: messages.to_vec(), has_claim })
        }
        REPLY => {
            let (status, body) = (reader.u16()?, reader.bytes(usize::MAX)?);
            if status == 200 { result(body) } else { None }
        }
        _ => None,
    })
}

/// The text between the brackets of `messages`.
fn messages(body: &[u8]) -> Option<&[u8]> {
    value_of(body, "messages")?.strip_prefix('[')?.strip_suffix(']').map(str::as_bytes)
}

fn result(body: &[u8]) -> Option<Answer> {
    if let Some(reply) = value_of(body, "reply") {
        return Some(Answer::Replied(reply.as_bytes().to_vec()));
    }
    let results = value_of(body, "results")?;
    let mut scanner = Scanner::new(results.as_bytes()).ok()?;
    let mut read = Vec::new();
    if scanner.peek()? != b'[' {
        return None;
    }
    let walked = scanner.elements(|scanner| {
        let element = scanner.value(u32::MAX)?;
        read.push(acked(scanner.text(element).as_bytes()));
        Ok(())
    });
    walked.ok()?;
    read.into_iter().collect::<Option<_>>().map(Answer::Acked)
}

fn acked(result: &[u8]) -> Option<(String, AckOutcome)> {
    let name = text_of(result, "outcome")?;
    Some((text_of(result, "id")?.into_owned(), ACK_OUTCOMES.iter().find(|row| row.0.as_str() == name)?.0))
}

fn text_of<'b>(object: &'b [u8], name: &str) -> Option<Cow<'b, str>> {
    let mut scanner = Scanner::new(value_of(object, name)?.as_bytes()).ok()?;
    if scanner.peek()? != b'"' {
        return None;
    }
    scanner.string().ok()?.decode().ok()
}

/// The JSON text of the value of an object's member.
fn value_of<'b>(object: &'b [u8], name: &str) -> Option<&'b str> {
    let mut scanner = Scanner::new(object).ok()?;
    if scanner.peek()? != b'{' {
        return None;
    }
    let mut found = None;
    let walked = scanner.members(|scanner, key| {
        let value = scanner.value(u32::MAX)?;
        if key.is(name) {
            found = Some(scanner.text(value));
        }
        Ok(())
    });
    walked.ok()?;
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(answer: &Answer) -> Vec<u8> {
        let mut writer = Writer::default();
        write(answer, "q\"\\", &mut writer);
        writer.finish().expect("nothing is too long")
    }

    fn read_back(bytes: &[u8]) -> Option<Answer> {
        let mut reader = Reader::new(bytes);
        let kind = reader.u8().expect("a kind");
        read(kind, &mut reader).expect("whole fields")
    }

    /// The expected bytes are copied from what a broker of commit 5841d96 sends.
    #[test]
    fn results_are_written_as_older_brokers_write_them() {
        let popped = Answer::Popped { messages: br#"{"id":"e:1:p:0"},{"id":"e:1:p:1"}"#.to_vec(), has_claim: true };
        let acked = Answer::Acked(vec![("a\"".to_owned(), AckOutcome::Acked), ("b".to_owned(), AckOutcome::Stale)]);
        for (answer, head, body) in [
            (&popped, &[2, 1][..], r#"{"queue":"q\"\\","messages":[{"id":"e:1:p:0"},{"id":"e:1:p:1"}]}"#),
            (&Answer::Replied(b"[1]".to_vec()), &[3, 0, 200], r#"{"reply":[1]}"#),
            (&acked, &[3, 0, 200], r#"{"results":[{"id":"a\"","outcome":"acked"},{"id":"b","outcome":"stale"}]}"#),
        ] {
            let length = u32::try_from(body.len()).expect("short").to_be_bytes();
            assert_eq!(written(answer), [head, &length, body.as_bytes()].concat());
            assert_eq!(read_back(&written(answer)).as_ref(), Some(answer));
        }
    }

    #[test]
    fn other_bodies_are_not_parsed() {
        for body in
            ["", "[]", "{}", "{\"results\":{}}", "{\"results\":[{\"id\":\"a\",\"outcome\":\"lost\"}]}", "{\"reply\""]
        {
            let mut writer = Writer::default();
            writer.u8(REPLY);
            writer.u16(200);
            writer.bytes(body.as_bytes(), usize::MAX);
            assert_eq!(read_back(&writer.finish().expect("short")), None, "{body}");
        }
    }
}
