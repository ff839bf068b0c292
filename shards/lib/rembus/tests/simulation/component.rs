//! A component as the published package behaves: it answers calls, acks publications, and tells the broker after a
//! reconnect what it has.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use queen_rembus::{
    cbor::{Major, Reader, append_head, append_text},
    frame::{self, Frame, FrameId, Status},
};

/// A component, and what has happened to it.
#[derive(Debug, Default)]
pub struct Component {
    /// Its number, which is what its methods return.
    pub number: u64,
    /// Without a name it is anonymous.
    pub name: Option<String>,
    pub implements: BTreeSet<String>,
    pub wants: BTreeSet<String>,
    /// The answers to its calls, each with the status and the number of who answered.
    pub answers: BTreeMap<u64, (Status, Option<u64>)>,
    /// The calls that it has made and that were not answered.
    pub waiting: BTreeSet<u64>,
    /// How often each publication has come, by the subscribed topic and the number that it carries.
    pub arrived: BTreeMap<(String, u64), u64>,
    /// Publications that must not count twice, until the broker has seen the ack.
    once: BTreeSet<FrameId>,
    ids: u64,
    login: Option<FrameId>,
}

fn list<'a>(topics: impl ExactSizeIterator<Item = &'a String>) -> Vec<u8> {
    let mut out = Vec::new();
    append_head(Major::Array, topics.len() as u64, &mut out);
    topics.for_each(|topic| append_text(topic, &mut out));
    out
}

/// A list with one number.
pub fn args(number: u64) -> Vec<u8> {
    let mut out = vec![0x81];
    append_head(Major::Unsigned, number, &mut out);
    out
}

fn word(word: &str) -> Vec<u8> {
    let mut out = Vec::new();
    append_text(word, &mut out);
    out
}

impl Component {
    pub fn new(number: u64, name: Option<String>) -> Self {
        Self { number, name, ..Self::default() }
    }

    pub fn new_id(&mut self) -> FrameId {
        self.ids += 1;
        // No two components use the same id.
        FrameId((self.number << 32 | self.ids | 1 << 63).to_le_bytes())
    }

    /// What it sends on a new link.
    pub fn connected(&mut self) -> Vec<Vec<u8>> {
        let id = self.new_id();
        match &self.name {
            Some(name) => {
                self.login = Some(id);
                vec![frame::identity(id, name, None)]
            }
            None => vec![self.set_up()],
        }
    }

    fn set_up(&mut self) -> Vec<u8> {
        let id = self.new_id();
        let (exposers, subscribers) = (list(self.implements.iter()), list(self.wants.iter()));
        let members = [("cmd", &word("setup")[..]), ("exposers", &exposers[..]), ("subscribers", &subscribers[..])];
        frame::command(id, "__config__", &members)
    }

    /// A command about a topic.
    pub fn command(&mut self, command: &str, topic: &str) -> Vec<u8> {
        frame::command(self.new_id(), topic, &[("cmd", &word(command)[..])])
    }

    /// What it answers to a message.
    pub fn receive(&mut self, message: &Bytes) -> Vec<Vec<u8>> {
        match Frame::read(message).expect("a frame") {
            Frame::Call { id, topic, target, .. } => {
                assert_eq!(target, None, "the target is gone at the last hop");
                let is_here = self.implements.contains(topic);
                let data = if is_here { args(self.number)[1..].to_vec() } else { word(topic) };
                vec![frame::response(id, if is_here { Status::OK } else { Status::UNKNOWN_METHOD }, &data)]
            }
            Frame::Response { id, status, data } if self.login == Some(id) => {
                assert_eq!(status, Status::OK, "the login of {:?} was refused: {data:?}", self.name);
                self.login = None;
                vec![self.set_up()]
            }
            Frame::Response { id, status, data } => {
                let id = u64::from_le_bytes(id.0);
                let is_call = self.waiting.remove(&id);
                assert!(is_call || !self.answers.contains_key(&id), "a call was answered twice");
                if is_call {
                    self.answers.insert(id, (status, data.and_then(|data| Reader::new(data).unsigned().ok())));
                }
                Vec::new()
            }
            Frame::Publication(publication) => {
                let number = number_of(publication.args);
                let id = publication.id.filter(|_| publication.flags.is_acked());
                let is_repeated = publication.flags.is_once() && !self.once.insert(id.expect("it has an id"));
                let times = self.arrived.entry((publication.topic.to_owned(), number)).or_default();
                *times += u64::from(!is_repeated);
                id.map(frame::ack).into_iter().collect()
            }
            // A component acks every command that floods by.
            Frame::Command { id, .. } => vec![frame::response(id, Status::OK, &[])],
            Frame::Ack2(id) => {
                self.once.remove(&id);
                Vec::new()
            }
            _ => Vec::new(),
        }
    }
}

/// The number of a publication, which is the last of its arguments.
pub fn number_of(args: &[u8]) -> u64 {
    let mut elements = Reader::new(args);
    let last = (0..elements.array().expect("a list")).map(|_| elements.item().expect("an item")).last();
    Reader::new(last.expect("an argument")).unsigned().expect("a number")
}
