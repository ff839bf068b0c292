//! What a router sends and keeps grows no faster than what it is asked to do, and has a limit.

use bytes::Bytes;
use queen_rembus::{
    cbor::{Major, Reader, append_bytes, append_head, append_text},
    frame::{self, Flags, Frame, FrameId, Publication, Status},
    router::{Config, LinkId, Output, Router},
};

use crate::world::{NoKeys, config};

struct Broker {
    router: Router<NoKeys>,
    links: u64,
    ids: u64,
}

fn text(text: &str) -> Vec<u8> {
    let mut item = Vec::new();
    append_text(text, &mut item);
    item
}

fn list(topics: &[String]) -> Vec<u8> {
    let mut item = Vec::new();
    append_head(Major::Array, topics.len() as u64, &mut item);
    topics.iter().for_each(|topic| append_text(topic, &mut item));
    item
}

fn sent(outputs: &[Output]) -> impl Iterator<Item = (LinkId, &Bytes)> {
    outputs.iter().filter_map(|output| match output {
        Output::Send { link, message, .. } => Some((*link, message)),
        _ => None,
    })
}

fn sent_bytes(outputs: &[Output]) -> usize {
    sent(outputs).map(|(_, message)| message.len()).sum()
}

/// The text of the first response that refuses something.
fn refusal(outputs: &[Output]) -> Option<&str> {
    sent(outputs).find_map(|(_, message)| match Frame::read(message) {
        Ok(Frame::Response { status: Status::REFUSED, data, .. }) => Reader::new(data?).text().ok(),
        _ => None,
    })
}

impl Broker {
    fn new(config: Config) -> Self {
        Self { router: Router::new(config, NoKeys, 0), links: 0, ids: 0 }
    }

    fn id(&mut self) -> FrameId {
        self.ids += 1;
        FrameId((self.ids | 1 << 60).to_le_bytes())
    }

    fn send(&mut self, link: LinkId, message: Vec<u8>) -> Vec<Output> {
        self.router.receive(link, &message.into(), 0);
        self.router.take_output()
    }

    /// A link with a name. With a port, it is that of a broker.
    fn join(&mut self, name: &str, port: Option<u16>) -> LinkId {
        self.links += 1;
        let (link, id) = (LinkId(self.links), self.id());
        self.router.accepted(link, None, 0);
        self.send(link, frame::identity(id, name, port));
        link
    }

    fn command(&mut self, link: LinkId, command: &str, topic: &str, members: &[(&str, &[u8])]) -> Vec<Output> {
        let (id, word) = (self.id(), text(command));
        self.send(link, frame::command(id, topic, &[&[("cmd", &word[..])], members].concat()))
    }
}

/// The bytes that are sent when this many peers subscribe once each.
fn bytes_of_subscriptions(count: usize, port: Option<u16>, topic: impl Fn(usize) -> String) -> usize {
    let mut broker = Broker::new(config("broker", 1));
    let links: Vec<_> = (0..count).map(|number| broker.join(&format!("peer-{number:03}"), port)).collect();
    (0..count).map(|at| sent_bytes(&broker.command(links[at], "subscribe", &topic(at), &[]))).sum()
}

#[test]
fn components_that_subscribe_to_one_topic_cost_the_same_each() {
    let [few, many] = [30, 300].map(|count| bytes_of_subscriptions(count, None, |_| "news".into()));
    assert!(many <= 11 * few, "{few}, {many}");
}

#[test]
fn news_of_a_topic_has_the_same_size_however_many_get_it() {
    for (port, bytes_max) in [(None, 80), (Some(1), 240)] {
        for count in [30, 300] {
            let bytes = bytes_of_subscriptions(count, port, |number| format!("t{number:03}"));
            assert!(bytes <= count * count * bytes_max, "{count}: {bytes}");
        }
    }
}

#[test]
fn a_component_is_told_when_a_topic_becomes_reachable_for_it_and_when_that_ends() {
    let mut broker = Broker::new(config("broker", 1));
    let [a, b, c] = ["a", "b", "c"].map(|name| broker.join(name, None));
    broker.join("other.tenant", None);
    for (from, command, told) in [
        (a, "expose", &[b, c][..]),
        (a, "expose", &[]),
        (b, "expose", &[a]),
        (c, "expose", &[]),
        (a, "unexpose", &[]),
        (b, "unexpose", &[c]),
        (c, "unexpose", &[a, b]),
    ] {
        let outputs = broker.command(from, command, "m", &[]);
        let links: Vec<_> = sent(&outputs).map(|(link, _)| link).filter(|link| *link != from).collect();
        assert_eq!(links, told, "{command} from {from:?}");
    }
}

#[test]
fn a_topic_beyond_a_limit_is_refused_with_that_limit() {
    let mut broker = Broker::new(Config { topics_max: 3, tables_bytes_max: 10_000, ..config("broker", 1) });
    let (component, below) = (broker.join("component", None), broker.join("below", Some(1)));
    let topics: Vec<_> = (0..100).map(|number| number.to_string()).collect();
    let outputs = broker.command(component, "setup", "", &[("subscribers", &list(&topics))]);
    assert_eq!(refusal(&outputs), Some("too many topics: a component may have 3"));
    assert_eq!(refusal(&broker.command(component, "subscribe", "2", &[])), None, "it has that one");
    let outputs = broker.command(component, "setup", "", &[("exposers", &list(&["x".repeat(1025)]))]);
    assert_eq!(refusal(&outputs), Some("the name of a topic may have 1024 bytes"));

    let is_taken = |topic: &&String| refusal(&broker.command(below, "subscribe", topic, &[])).is_none();
    let taken = topics.iter().take_while(is_taken).count();
    assert!((10..30).contains(&taken), "{taken}");
    let outputs = broker.command(below, "subscribe", "more", &[]);
    assert!(refusal(&outputs).is_some_and(|why| why.contains("QUEEN_HTTP_MAX_BUFFERED_BYTES")));
    assert!(outputs.iter().any(|output| matches!(output, Output::Warning(what) if what.contains("below"))));
    broker.router.closed(below, 0);
    assert_eq!(refusal(&broker.command(component, "subscribe", "more", &[])), None, "who is away makes room");
}

#[test]
fn a_topic_that_another_broker_refuses_is_logged() {
    let mut broker = Broker::new(config("broker", 1));
    let (component, other) = (broker.join("component", None), broker.join("other", Some(1)));
    broker.command(component, "subscribe", "t", &[]);
    let id = FrameId((broker.ids | 1 << 60).to_le_bytes());
    let outputs = broker.send(other, frame::text_response(id, Status::REFUSED, "too many topics"));
    assert_eq!(outputs, [Output::Warning("the broker other has refused a topic: too many topics".into())]);
}

#[test]
fn calls_that_wait_behind_the_same_id_have_a_limit() {
    let mut broker = Broker::new(Config { reserved_bytes_max: 100_000, ..config("broker", 1) });
    let (server, caller, id) = (broker.join("server", None), broker.join("caller", None), broker.id());
    broker.command(server, "expose", "m", &[]);
    let mut args = Vec::new();
    append_bytes(&[0; 1000], &mut args);
    let call = frame::call(id, "m", &args);
    let taken = (0..500).take_while(|_| refusal(&broker.send(caller, call.clone())).is_none()).count();
    assert!((50..100).contains(&taken), "{taken}");
    (0..taken).for_each(|_| drop(broker.send(server, frame::response(id, Status::OK, &[]))));
    assert_eq!(sent(&broker.send(caller, call)).map(|(link, _)| link).collect::<Vec<_>>(), [server]);
}

#[test]
fn a_call_that_a_component_has_got_is_not_kept() {
    let mut broker = Broker::new(config("broker", 1));
    let (server, caller, id) = (broker.join("server", None), broker.join("caller", None), broker.id());
    broker.command(server, "expose", "m", &[]);
    let call = Bytes::from(frame::call(id, "m", b"\x80"));
    broker.router.receive(caller, &call, 0);
    assert_eq!(broker.router.take_output().len(), 1);
    assert!(call.is_unique());
}

#[test]
fn publications_that_are_never_acked_are_delivered_and_only_some_are_kept() {
    let mut broker = Broker::new(Config { reserved_bytes_max: 100_000, ..config("broker", 1) });
    let (subscriber, publisher) = (broker.join("subscriber", None), broker.join("publisher", None));
    broker.command(subscriber, "setup", "", &[("subscribers", &list(&["t".into()]))]);
    let args = text(&"x".repeat(1000));
    let publish = |_| {
        let publication = Publication { id: Some(broker.id()), flags: Flags(Flags::ACKED), topic: "t", args: &args };
        let message = Bytes::from(frame::publication(&publication));
        broker.router.receive(publisher, &message, 0);
        assert!(sent(&broker.router.take_output()).any(|(link, _)| link == subscriber));
        message
    };
    let messages: Vec<_> = (0..500).map(publish).collect();
    let kept = messages.iter().filter(|message| !message.is_unique()).count();
    assert!((50..100).contains(&kept), "{kept}");
}

#[test]
fn a_direct_call_finds_the_members_of_a_group_and_no_others() {
    let mut broker = Broker::new(config("broker", 1));
    let [caller, _, member, _] = ["caller", "g1@1", "g@1", "h@1"].map(|name| broker.join(name, None));
    let mut call = |target: &str| {
        let message = [b"\x85\x02\x48", &broker.id().0[..], &text("m"), &text(target), b"\x80"].concat();
        sent(&broker.send(caller, message)).map(|(link, _)| link).collect::<Vec<_>>()
    };
    assert_eq!([call("g"), call("g"), call("f")], [[member], [member], [caller]]);
}

#[test]
fn a_broker_that_does_not_relay_refuses_direct_calls() {
    let mut broker = Broker::new(Config { relays: false, ..config("broker", 1) });
    let [caller, _] = ["caller", "target"].map(|name| broker.join(name, None));
    let message = [b"\x85\x02\x48", &broker.id().0[..], &text("m"), &text("target"), b"\x80"].concat();
    let outputs = broker.send(caller, message);
    let [(link, response)] = sent(&outputs).collect::<Vec<_>>()[..] else { panic!("not one frame: {outputs:?}") };
    assert_eq!(link, caller);
    assert!(matches!(Frame::read(response), Ok(Frame::Response { status: Status::TARGET_AWAY, .. })));
}

#[test]
fn a_request_to_replay_a_pattern_is_logged() {
    let mut broker = Broker::new(config("broker", 1));
    let component = broker.join("component", None);
    for (topic, replay_ns, is_logged) in [("house/*", 9, true), ("house/*", 0, false), ("house/door", 9, false)] {
        let outputs = broker.command(component, "subscribe", topic, &[("msg_from", &[replay_ns])]);
        assert_eq!(outputs.iter().any(|output| matches!(output, Output::Warning(_))), is_logged, "{topic} {replay_ns}");
    }
}
