//! Core NATS: subjects without acknowledgement and without storage.
//!
//! A connection subscribes as it opens and sends a PING after that: the PONG shows that the subscription is active.
//! Each push is followed by a PING as well. Its PONG shows that the server has read the push, which is the most that a
//! publisher can learn. Each consumer group is a plain subscription; consumers that share messages use a queue
//! subscription. A request names the requester's inbox, with a new subject under it each time.

use super::{
    AnswerCount, Batch, Destination, Driver, Event, ProtocolError, Replies, Source, Subscription, append_number,
    nats_session::{Incoming, Session, append_payload},
};

/// The client side of one connection.
pub(super) struct Nats {
    session: Session,
    subscription: Subscription,
    /// How many requests were sent. The number names the inbox of the next one.
    requests: u64,
}

impl Nats {
    pub(super) fn new(session: Session, subscription: Subscription) -> Self {
        Self { session, subscription, requests: 0 }
    }
}

fn append_subject(to: Destination<'_>, out: &mut Vec<u8>) {
    out.extend_from_slice(to.queue.as_bytes());
    if let Some(partition) = to.partition {
        out.push(b'.');
        append_number(partition as u64, out);
    }
}

impl Driver for Nats {
    fn handshake(&mut self, out: &mut Vec<u8>) -> AnswerCount {
        self.session.connect(false, out);
        match &self.subscription {
            Subscription::None => {}
            Subscription::Inbox(name) => out.extend_from_slice(format!("SUB {name}.* 1\r\n").as_bytes()),
            Subscription::Queue { queue, partitions, group } => {
                let subject = if *partitions > 1 { format!("{queue}.*") } else { queue.clone() };
                let sharing = if group.is_none() { " shared" } else { "" };
                out.extend_from_slice(format!("SUB {subject}{sharing} 1\r\n").as_bytes());
            }
        }
        self.session.ping(0, out)
    }

    fn respond(&mut self, out: &mut Vec<u8>) {
        self.session.pong(out);
    }

    fn probe(&mut self, out: &mut Vec<u8>) -> AnswerCount {
        self.session.ping(0, out)
    }

    fn push(&mut self, to: Destination<'_>, messages: &Batch, out: &mut Vec<u8>) -> AnswerCount {
        for payload in messages.iter() {
            out.extend_from_slice(b"PUB ");
            append_subject(to, out);
            append_payload(payload, out);
        }
        self.session.ping(messages.len() as u64, out)
    }

    fn pop(&mut self, _from: Source<'_>, _max: usize, _wait_ms: u64, _out: &mut Vec<u8>) -> AnswerCount {
        AnswerCount::None
    }

    fn request(&mut self, queue: &str, payload: &[u8], _timeout_ms: u64, out: &mut Vec<u8>) -> AnswerCount {
        out.extend_from_slice(b"PUB ");
        out.extend_from_slice(queue.as_bytes());
        out.push(b' ');
        if let Subscription::Inbox(name) = &self.subscription {
            out.extend_from_slice(name.as_bytes());
        }
        out.push(b'.');
        append_number(self.requests, out);
        self.requests += 1;
        append_payload(payload, out);
        AnswerCount::None
    }

    fn exchange(
        &mut self,
        replies: &Replies,
        _from: Source<'_>,
        _max: usize,
        _wait_ms: u64,
        out: &mut Vec<u8>,
    ) -> AnswerCount {
        for (name, payload) in replies.iter() {
            out.extend_from_slice(b"PUB ");
            out.extend_from_slice(name);
            append_payload(payload, out);
        }
        AnswerCount::None
    }

    fn decode(&mut self, input: &[u8], on: &mut dyn FnMut(Event<'_>)) -> Result<usize, ProtocolError> {
        self.session.decode(input, |incoming| match incoming {
            Incoming::Message(message) => on(Event::Message { payload: message.payload, reply_to: message.reply_to }),
            Incoming::Event(event) => on(event),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::testing::{OwnedEvent, assert_decodes},
        *,
    };

    fn inbox() -> Nats {
        Nats::new(Session::default(), Subscription::Inbox("in".into()))
    }

    #[test]
    fn messages_and_pongs_are_decoded_however_the_bytes_are_split() {
        let input =
            b"INFO {\"max_payload\":1048576}\r\nPONG\r\nMSG in.0 1 2\r\nhi\r\nPING\r\nMSG q 1 back 4\r\n\r\n\r\n\r\n";
        let connected = || {
            let mut nats = inbox();
            assert_eq!(nats.handshake(&mut Vec::new()), AnswerCount::One);
            nats
        };
        let expected = [
            OwnedEvent::Answered(0),
            OwnedEvent::Message("hi".into(), None),
            OwnedEvent::Message("\r\n\r\n".into(), Some("back".into())),
        ];
        assert_decodes(connected, input, &expected);
    }

    #[test]
    fn a_push_is_answered_with_its_message_count() {
        let mut nats = inbox();
        let mut batch = Batch::default();
        batch.add(|out| out.extend_from_slice(b"\"a\""));
        batch.add(|out| out.extend_from_slice(b"\"bc\""));
        let mut out = Vec::new();
        nats.push(Destination { queue: "q", partition: Some(7) }, &batch, &mut out);
        assert_eq!(out, b"PUB q.7 3\r\n\"a\"\r\nPUB q.7 4\r\n\"bc\"\r\nPING\r\n");
        let mut pushes = 0;
        nats.decode(b"PONG\r\n", &mut |event| {
            assert_eq!(event, Event::Answered { pushed: 2 });
            pushes += 1;
        })
        .unwrap();
        assert_eq!(pushes, 1);
    }

    #[test]
    fn a_ping_of_the_server_is_answered_and_each_request_has_its_own_inbox() {
        let mut nats = inbox();
        nats.decode(b"PING\r\n", &mut |_| panic!("no event")).unwrap();
        let mut out = Vec::new();
        nats.respond(&mut out);
        nats.request("q", b"\"x\"", 1, &mut out);
        nats.request("q", b"\"x\"", 1, &mut out);
        assert_eq!(out, b"PONG\r\nPUB q in.0 3\r\n\"x\"\r\nPUB q in.1 3\r\n\"x\"\r\n");
    }

    #[test]
    fn input_that_is_not_nats_is_a_protocol_error() {
        for input in ["HTTP/1.1 400 Bad Request\r\n", "PONG\r\n", "MSG q\r\n", "MSG q 1 1\r\nabc\r\n"] {
            assert_eq!(inbox().decode(input.as_bytes(), &mut |_| {}), Err(ProtocolError), "{input:?}");
        }
    }
}
