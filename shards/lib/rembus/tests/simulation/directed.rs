//! Single brokers, frame by frame.

use std::collections::BTreeMap;

use bytes::Bytes;
use queen_rembus::{
    cbor::{Major, append_head, append_text},
    frame::{self, FIRST_CHALLENGE, Flags, Frame, FrameId, Publication, Status},
    router::{Config, Grant, Host, Level, LinkId, Output, Policy, Router, close_code},
};

use crate::{
    component::args,
    world::{NoKeys, config},
};

/// Whoever knows a key signs a message by repeating both.
struct Passwords {
    own: Option<&'static [u8]>,
}

impl Host for Passwords {
    fn is_queue(&self, _: &str, _: &str) -> bool {
        false
    }
    fn note_subscribed(&self, _: &str, _: &str) {}
    fn grant(&self, pin: &str) -> Result<Grant, Box<str>> {
        let (level, tenant) = match pin {
            "11" => (Level::Use, None),
            "publisher" => (Level::Publish, None),
            "admin of x" => (Level::Administer, Some("x".into())),
            _ => return Err("the pin is wrong".into()),
        };
        Ok(Grant { level, tenant, ..Grant::default() })
    }
    fn is_key(&self, key: &[u8]) -> bool {
        !key.is_empty()
    }
    fn has_signed(&self, key: &[u8], message: &[u8], signature: &[u8]) -> bool {
        signature == [key, message].concat()
    }
    fn can_sign(&self) -> bool {
        self.own.is_some()
    }
    fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        self.own.map(|key| [key, message].concat())
    }
}

/// A broker whose links are in the test's hands.
struct Broker<K> {
    router: Router<K>,
    now_ms: u64,
    links: u64,
    ids: u64,
    output: Vec<Output>,
    /// What outlives the broker.
    kept: BTreeMap<String, Vec<u8>>,
}

fn broker() -> Broker<NoKeys> {
    with(config("b", 1), NoKeys)
}

fn with<K: Host>(config: Config, keys: K) -> Broker<K> {
    Broker {
        router: Router::new(config, keys, 0),
        now_ms: 0,
        links: 0,
        ids: 0,
        output: Vec::new(),
        kept: BTreeMap::new(),
    }
}

fn text(text: &str) -> Vec<u8> {
    let mut out = Vec::new();
    append_text(text, &mut out);
    out
}

/// What a response says, with its data.
type Answer = (Status, Vec<u8>);

fn refused(why: &str) -> Answer {
    (Status::REFUSED, text(why))
}

impl<K: Host> Broker<K> {
    /// A new link, anonymous for now.
    fn link(&mut self) -> LinkId {
        self.links += 1;
        self.router.accepted(LinkId(self.links), None, self.now_ms);
        LinkId(self.links)
    }

    fn send(&mut self, link: LinkId, message: Vec<u8>) {
        self.router.receive(link, &Bytes::from(message), self.now_ms);
    }

    fn pass(&mut self, ms: u64) {
        self.now_ms += ms;
        self.router.turn(self.now_ms);
    }

    /// The same broker after a restart, without links.
    fn restart(&mut self, config: Config, keys: K) {
        self.router = Router::new(config, keys, self.now_ms);
        for value in self.kept.values() {
            self.router.restore(value).expect("a router has written it");
        }
    }

    /// Takes the output, and keeps what is to be kept.
    fn collect(&mut self) {
        for output in self.router.take_output() {
            let Output::Persist { parts, link, response } = output else {
                self.output.push(output);
                continue;
            };
            for row in parts {
                match row.value {
                    Some(value) => drop(self.kept.insert(row.name, value)),
                    None => drop(self.kept.remove(&row.name)),
                }
            }
            self.output.push(Output::Send { link, message: response, is_droppable: false });
        }
    }

    /// What was sent to a link since the last look.
    fn received(&mut self, link: LinkId) -> Vec<Bytes> {
        self.collect();
        let mut messages = Vec::new();
        self.output.retain(|output| match output {
            Output::Send { link: to, message, .. } if *to == link => {
                messages.push(message.clone());
                false
            }
            _ => true,
        });
        messages
    }

    /// The code with which a link was closed.
    fn close_code(&mut self, link: LinkId) -> Option<u16> {
        self.collect();
        self.output.iter().find_map(|output| match output {
            Output::Close { link: closed, code, .. } if *closed == link => Some(*code),
            _ => None,
        })
    }

    fn id(&mut self) -> FrameId {
        self.ids += 1;
        FrameId((self.ids | 1 << 60).to_le_bytes())
    }

    /// The response to a frame, if there is one.
    fn answer(&mut self, link: LinkId, id: FrameId) -> Option<Answer> {
        self.received(link).iter().find_map(|message| match Frame::read(message) {
            Ok(Frame::Response { id: of, status, data }) if of == id => {
                Some((status, data.map(<[u8]>::to_vec).unwrap_or_default()))
            }
            _ => None,
        })
    }

    /// A link that proves its name with the key `k`, as it has to.
    fn proved(&mut self, name: &str) -> LinkId {
        let link = self.link();
        let (_, challenge) = self.answer(link, FIRST_CHALLENGE).expect("the broker begins");
        self.send(link, frame::attestation(FIRST_CHALLENGE, name, &proof(&challenge, name, b"k"), None));
        assert_eq!(self.answer(link, FIRST_CHALLENGE).map(|(status, _)| status), Some(Status::OK), "{name}");
        link
    }

    /// A link that has shown a token.
    fn granted(&mut self, grant: Grant) -> LinkId {
        self.links += 1;
        self.router.accepted(LinkId(self.links), Some(grant), self.now_ms);
        LinkId(self.links)
    }

    /// A link with a name.
    fn named(&mut self, name: &str) -> LinkId {
        let link = self.link();
        let answer = self.identify(link, name);
        assert_eq!(answer.map(|(status, _)| status), Some(Status::OK), "{name}");
        link
    }

    /// The link of another broker.
    fn neighbour(&mut self, name: &str) -> LinkId {
        let (link, id) = (self.link(), self.id());
        self.send(link, frame::identity(id, name, Some(1)));
        assert_eq!(self.answer(link, id).map(|(status, _)| status), Some(Status::OK), "{name}");
        link
    }

    fn identify(&mut self, link: LinkId, name: &str) -> Option<Answer> {
        let id = self.id();
        self.send(link, frame::identity(id, name, None));
        self.answer(link, id)
    }

    fn command(&mut self, link: LinkId, command: &str, topic: &str, members: &[(&str, &[u8])]) -> Answer {
        let (id, word) = (self.id(), text(command));
        let all: Vec<_> = [("cmd", &word[..])].into_iter().chain(members.iter().copied()).collect();
        self.send(link, frame::command(id, topic, &all));
        self.answer(link, id).expect("every command is answered")
    }

    fn expose(&mut self, link: LinkId, topic: &str) {
        assert_eq!(self.command(link, "expose", topic, &[]).0, Status::OK);
    }

    fn subscribe(&mut self, link: LinkId, topic: &str) {
        assert_eq!(self.command(link, "subscribe", topic, &[]).0, Status::OK);
        assert_eq!(self.command(link, "reactive", "__config__", &[("status", &[0xf5])]).0, Status::OK);
    }

    fn call(&mut self, link: LinkId, topic: &str, target: Option<&str>) -> FrameId {
        let id = self.id();
        let mut message = frame::call(id, topic, &args(1));
        if let Some(target) = target {
            let head = message.len() - args(1).len() - 1;
            message.splice(head..=head, text(target));
        }
        self.send(link, message);
        id
    }

    /// The status of a call that no component has to answer.
    fn failed(&mut self, link: LinkId, topic: &str, target: Option<&str>) -> Status {
        let id = self.call(link, topic, target);
        self.answer(link, id).expect("the call has failed").0
    }

    /// The calls that have reached a link.
    fn calls(&mut self, link: LinkId) -> Vec<FrameId> {
        let messages = self.received(link);
        let calls = messages.iter().filter_map(|message| match Frame::read(message) {
            Ok(Frame::Call { id, target: None, .. }) => Some(id),
            _ => None,
        });
        calls.collect()
    }
}

#[test]
fn a_link_ends_at_the_first_message_that_is_no_frame() {
    for message in [&b"\xff"[..], b"\x01", b"\x82\x0f\x48abcdefgh", b"\x82\x05\x43abc", b"\x84\x02\x48abcdefgh\x01\xf6"]
    {
        let mut broker = broker();
        let (link, other) = (broker.link(), broker.link());
        broker.send(link, message.to_vec());
        assert_eq!(broker.close_code(link), Some(close_code::NO_FRAME), "{message:x?}");
        assert_eq!(broker.close_code(other), None);
    }
}

#[test]
fn commands_with_a_wrong_member_are_refused_and_say_which() {
    let mut broker = broker();
    let link = broker.named("admin");
    for (command, members, why) in [
        ("reactive", &[][..], "`status` must be true or false"),
        ("subscribe", &[("msg_from", &b"\x61x"[..])], "`msg_from` must be a number of nanoseconds"),
        ("expose", &[("rmark", b"\x01")], "`rmark` must be a list"),
        ("authorize", &[], "`cid` must be the name of a component"),
    ] {
        assert_eq!(broker.command(link, command, "t", members), refused(why));
    }
    assert_eq!(broker.command(link, "dance", "t", &[]), (Status::UNKNOWN_COMMAND, text("dance")));
    let id = broker.id();
    broker.send(link, frame::command(id, "t", &[]));
    assert_eq!(broker.answer(link, id), Some(refused("`cmd` must be the name of a command")));
}

#[test]
fn a_broker_answers_what_every_broker_knows() {
    let mut broker = broker();
    let link = broker.link();
    assert!(broker.received(link).is_empty(), "nothing is sent before the first request");
    broker.pass(1_500);
    for (method, result) in [("rid", "b"), ("version", "test"), ("uptime", "up for 1.5 seconds")] {
        let id = broker.call(link, method, None);
        assert_eq!(broker.answer(link, id), Some((Status::OK, text(result))));
    }
}

#[test]
fn a_new_link_is_told_what_others_have_and_not_what_it_has() {
    let mut broker = broker();
    let (one, two) = (broker.named("one"), broker.named("two"));
    broker.expose(one, "add");
    broker.expose(two, "sub");
    broker.subscribe(two, "news");
    broker.router.closed(two, 0);
    let again = broker.link();
    assert_eq!(broker.identify(again, "two"), Some((Status::OK, b"\x82\x81\x63add\x80".to_vec())));
    let third = broker.link();
    assert_eq!(broker.identify(third, "three"), Some((Status::OK, b"\x82\x82\x63add\x63sub\x81\x64news".to_vec())));
}

#[test]
fn a_name_in_use_goes_to_the_new_link_only_if_the_old_one_is_dead() {
    let mut broker = broker();
    let old = broker.named("a");
    let new = broker.link();
    assert_eq!(broker.identify(new, "a"), None, "the old link is asked first");
    assert!(broker.output.contains(&Output::Ping(old)));
    broker.router.answered(old, 0);
    assert!(matches!(broker.received(new).as_slice(), [answer] if answer.ends_with(&text("the name is in use"))));
    assert_eq!(broker.identify(new, "a"), None);
    broker.pass(1_000);
    assert_eq!(broker.close_code(old), Some(close_code::NORMAL));
    assert_eq!(broker.received(new).len(), 1, "it is admitted");
    for name in ["", "b", "ws://127.0.0.1:8338"] {
        let link = broker.link();
        assert_eq!(broker.identify(link, name), Some(refused("the name cannot be used")), "{name}");
    }
}

#[test]
fn with_overwriting_the_old_link_is_told_to_stay_away() {
    let mut broker = with(Config { overwrites: true, ..config("b", 1) }, NoKeys);
    let old = broker.named("a");
    broker.named("a");
    assert_eq!(broker.close_code(old), Some(close_code::REPLACED));
}

#[test]
fn each_way_in_which_a_call_can_fail_has_its_status() {
    let mut broker = broker();
    let (caller, other, away) = (broker.named("caller"), broker.named("other"), broker.named("away"));
    broker.expose(caller, "own");
    broker.expose(away, "far");
    broker.router.closed(away, 0);
    assert_eq!(broker.failed(caller, "nothing", None), Status::UNKNOWN_METHOD);
    assert_eq!(broker.failed(caller, "own", None), Status::ONLY_CALLER);
    assert_eq!(broker.failed(caller, "far", None), Status::UNAVAILABLE);
    assert_eq!(broker.failed(caller, "far", Some("nobody")), Status::UNKNOWN_TARGET);
    assert_eq!(broker.failed(caller, "far", Some("away")), Status::TARGET_AWAY);
    let id = broker.call(caller, "anything", Some("other"));
    assert_eq!(broker.calls(other), [id], "the component itself knows what it has");
    broker.router.closed(other, 0);
    assert_eq!(broker.answer(caller, id).map(|(status, _)| status), Some(Status::UNAVAILABLE), "it died meanwhile");
}

#[test]
fn two_calls_with_one_id_are_answered_one_after_the_other() {
    let mut broker = broker();
    let (one, two, server) = (broker.link(), broker.link(), broker.link());
    broker.expose(server, "add");
    let id = FrameId(*b"12345678");
    broker.send(one, frame::call(id, "add", &args(1)));
    broker.send(two, frame::call(id, "add", &args(2)));
    for (caller, result) in [(one, 3), (two, 4)] {
        assert_eq!(broker.calls(server), [id]);
        broker.send(server, frame::response(id, Status::OK, &[result]));
        assert_eq!(broker.answer(caller, id), Some((Status::OK, vec![result])));
    }
}

#[test]
fn calls_are_spread_by_the_policy() {
    for (policy, expected) in
        [(Policy::FirstUp, [4, 0, 0]), (Policy::RoundRobin, [2, 1, 1]), (Policy::LessBusy, [2, 1, 1])]
    {
        let mut broker = with(Config { policy, ..config("b", 1) }, NoKeys);
        let servers = ["w@1", "w@2", "w@3"].map(|name| broker.named(name));
        servers.iter().for_each(|server| broker.expose(*server, "work"));
        let caller = broker.link();
        for _ in 0..4 {
            broker.call(caller, "work", None);
        }
        assert_eq!(servers.map(|server| broker.calls(server).len()), expected, "{policy:?}");
        broker.router.closed(servers[0], 0);
        for _ in 0..2 {
            broker.call(caller, "work", Some("w"));
        }
        assert_eq!(servers.map(|server| broker.calls(server).len()).iter().sum::<usize>(), 2, "a group is one target");
    }
}

#[test]
fn a_publication_is_repeated_until_it_is_acked() {
    let mut broker = broker();
    let (from, to) = (broker.link(), broker.link());
    broker.subscribe(to, "t");
    for flags in [Flags::ACKED, Flags::ONCE] {
        let (id, args) = (broker.id(), args(1));
        let message = frame::publication(&Publication { id: Some(id), flags: Flags(flags), topic: "t", args: &args });
        broker.send(from, message.clone());
        assert_eq!(broker.received(from), [frame::ack(id)]);
        assert_eq!(broker.received(to), [&message[..]]);
        broker.pass(2_000);
        assert_eq!(broker.received(to), [&message[..]]);
        // It acks each copy. If it does not, the broker waits a moment for the other ack.
        broker.send(to, frame::ack(id));
        assert!(broker.received(to).is_empty());
        broker.pass(2_000);
        let answer = (flags == Flags::ONCE).then(|| frame::ack2(id));
        assert_eq!(broker.received(to), answer.as_deref().into_iter().collect::<Vec<_>>());
        broker.pass(60_000);
        assert!(broker.received(to).is_empty());
        // Until the publisher has said that it knows the ack, a repetition is none with the higher quality.
        broker.send(from, message.clone());
        assert_eq!(broker.received(to).len(), usize::from(flags == Flags::ACKED));
        broker.send(from, frame::ack2(id));
        broker.send(from, message);
        assert_eq!(broker.received(to).len(), 1);
        broker.send(to, frame::ack(id));
        broker.received(from);
    }
}

#[test]
fn a_slot_stays_in_the_first_half_of_the_id() {
    let mut broker = broker();
    let (from, to, neighbour) = (broker.link(), broker.link(), broker.link());
    let login = broker.id();
    broker.send(neighbour, frame::identity(login, "n", Some(1)));
    broker.subscribe(to, "t");
    broker.subscribe(neighbour, "t");
    broker.received(neighbour);
    let id = Some(FrameId([1, 2, 3, 4, 0, 0, 0, 0]));
    let message = frame::publication(&Publication { id, flags: Flags(Flags::SLOT), topic: "t", args: &args(1) });
    let mut ids = Vec::new();
    for _ in 0..2 {
        broker.send(from, message.clone());
        assert_eq!(broker.received(to), [&message[..]], "a component gets it as it came");
        for message in broker.received(neighbour) {
            let Ok(Frame::Publication(Publication { id: Some(id), flags, .. })) = Frame::read(&message) else {
                panic!()
            };
            assert_eq!((&id.0[..4], flags.0), (&[1, 2, 3, 4][..], Flags::SLOT | Flags::WITH_ID));
            ids.push(id);
        }
    }
    assert!(ids.len() == 2 && ids[0] != ids[1], "brokers tell them apart");
}

#[test]
fn a_private_topic_is_for_those_on_its_list() {
    let mut broker = broker();
    let (admin, one) = (broker.named("admin"), broker.named("one"));
    let two = broker.named("two");
    broker.expose(two, "add");
    broker.subscribe(two, "add");
    assert_eq!(broker.command(one, "private_topic", "add", &[]), refused("unauthorized"));
    assert!(broker.output.iter().any(
        |output| matches!(output, Output::Audit { command, is_allowed: false, .. } if &**command == "private_topic")
    ));
    assert_eq!(broker.command(admin, "private_topic", "add", &[]).0, Status::OK);
    for command in ["expose", "unexpose", "subscribe", "unsubscribe"] {
        assert_eq!(broker.command(one, command, "add", &[]), refused("unauthorized"));
    }
    assert_eq!(broker.failed(one, "add", None), Status::REFUSED);
    assert_eq!(broker.failed(one, "add", Some("two")), Status::REFUSED, "a direct call does not get around it");
    assert_eq!(broker.failed(admin, "add", None), Status::REFUSED, "an administrator is not on the list by itself");
    let publication =
        frame::publication(&Publication { id: None, flags: Flags::default(), topic: "add", args: &args(1) });
    for name in ["one", "two"] {
        broker.send(one, publication.clone());
        assert!(broker.received(two).is_empty(), "{name}");
        assert_eq!(broker.command(admin, "authorize", "add", &[("cid", &text(name))]).0, Status::OK);
    }
    broker.send(one, publication);
    assert_eq!(broker.received(two).len(), 1);
    let id = broker.call(one, "add", None);
    assert_eq!(broker.calls(two), [id]);
    let (_, lists) = broker.command(admin, "private_topics_config", "__config__", &[]);
    assert_eq!(lists, b"\xa1\x63add\x82\x63one\x63two");
    assert_eq!(broker.command(admin, "unauthorize", "add", &[("cid", &text("one"))]).0, Status::OK);
    assert_eq!(broker.failed(one, "add", None), Status::REFUSED);
    assert_eq!(broker.command(admin, "public_topic", "add", &[]).0, Status::OK);
    let id = broker.call(one, "add", None);
    assert_eq!(broker.calls(two), [id]);
}

#[test]
fn tenants_do_not_meet() {
    let mut broker = broker();
    let (ax, bx, by) = (broker.named("a.x"), broker.named("b.x"), broker.named("b.y"));
    broker.expose(bx, "add");
    broker.subscribe(bx, "t");
    assert_eq!(broker.failed(by, "add", None), Status::UNKNOWN_METHOD);
    assert_eq!(broker.failed(by, "add", Some("b.x")), Status::UNKNOWN_TARGET);
    let id = broker.call(ax, "add", None);
    assert_eq!(broker.calls(bx), [id]);
    let publication =
        frame::publication(&Publication { id: None, flags: Flags::default(), topic: "t", args: &args(1) });
    broker.send(by, publication.clone());
    assert!(broker.received(bx).is_empty());
    broker.send(ax, publication);
    assert_eq!(broker.received(bx).len(), 1);
}

/// Signs a challenge as `name` with a key.
fn proof(challenge: &[u8], name: &str, key: &[u8]) -> Vec<u8> {
    let mut message = Vec::new();
    append_head(Major::Array, 2, &mut message);
    message.extend_from_slice(challenge);
    message.extend_from_slice(&text(name));
    [key, &message].concat()
}

fn unregister(id: FrameId) -> Vec<u8> {
    [&b"\x82\x09\x48"[..], &id.0].concat()
}

fn register(id: FrameId, name: &str, pin: &str, key: &[u8]) -> Vec<u8> {
    let mut message = b"\x86\x0a\x48".to_vec();
    message.extend_from_slice(&id.0);
    message.extend([text(name), text(pin)].concat());
    append_head(Major::Bytes, key.len() as u64, &mut message);
    message.extend_from_slice(key);
    message.push(2);
    message
}

#[test]
fn a_name_with_a_key_belongs_to_whoever_has_the_key() {
    let mut broker = with(config("b", 1), Passwords { own: None });
    let link = broker.link();
    for (name, pin, key, status) in [
        ("a", "12", &b"k"[..], Status::REFUSED),
        ("a", "11", b"", Status::REFUSED),
        ("a", "11", b"k", Status::OK),
        ("a", "11", b"other", Status::NAME_TAKEN),
    ] {
        let id = broker.id();
        broker.send(link, register(id, name, pin, key));
        assert_eq!(broker.answer(link, id).map(|(status, _)| status), Some(status));
    }
    for (key, expected) in [(&b"other"[..], Status::REFUSED), (b"k", Status::OK)] {
        let id = broker.id();
        broker.send(link, frame::identity(id, "a", None));
        let (status, challenge) = broker.answer(link, id).expect("a challenge");
        assert_eq!(status, Status::CHALLENGE);
        // The proof has an id of its own.
        let id = broker.id();
        broker.send(link, frame::attestation(id, "a", &proof(&challenge, "a", key), None));
        assert_eq!(broker.answer(link, id).map(|(status, _)| status), Some(expected));
    }
}

#[test]
fn where_a_proof_is_required_nothing_comes_before_it() {
    let config = || Config { needs_proof: true, ..config("b", 1) };
    let mut broker = with(config(), Passwords { own: None });
    let (early, silent, good) = (broker.link(), broker.link(), broker.link());
    broker.call(early, "rid", None);
    assert_eq!(broker.close_code(early), Some(close_code::NORMAL));
    let (status, challenge) = broker.answer(good, FIRST_CHALLENGE).expect("the broker begins");
    assert_eq!(status, Status::CHALLENGE);
    let id = broker.id();
    broker.send(good, register(id, "a", "11", b"k"));
    broker.send(good, frame::attestation(FIRST_CHALLENGE, "a", &proof(&challenge, "a", b"k"), None));
    assert_eq!(broker.answer(good, FIRST_CHALLENGE).map(|(status, _)| status), Some(Status::OK));
    broker.pass(3_000);
    assert_eq!((broker.close_code(silent), broker.close_code(good)), (Some(close_code::NORMAL), None));
}

/// What a broker sends to the one above, and what that answers.
#[test]
fn a_broker_proves_itself_above_whoever_begins() {
    for begins in [true, false] {
        let mut broker = with(config("b", 1), Passwords { own: Some(b"k") });
        let link = LinkId(1000);
        broker.router.dialled(link, 0, 0);
        let id = if begins {
            FIRST_CHALLENGE
        } else {
            broker.pass(500);
            let identity = broker.received(link).remove(0);
            let Ok(Frame::Identity { id, name: "b", is_broker: true }) = Frame::read(&identity) else { panic!() };
            id
        };
        broker.send(link, frame::response(id, Status::CHALLENGE, b"\x44abcd"));
        let attestation = broker.received(link).remove(0);
        let Ok(Frame::Attestation { id: of, name: "b", signature, .. }) = Frame::read(&attestation) else { panic!() };
        assert_eq!((of, signature), (id, &proof(b"\x44abcd", "b", b"k")[..]));
        broker.send(link, frame::response(id, Status::OK, b"\x82\x81\x63add\x80"));
        let set_up = broker.received(link).remove(0);
        assert!(
            matches!(Frame::read(&set_up), Ok(Frame::Command { members, .. }) if members.text("cmd") == Some("setup"))
        );
        let caller = broker.link();
        let call = broker.call(caller, "add", None);
        assert_eq!(broker.calls(link), [call], "what is above can be called");
        broker.pass(10_000);
        assert_eq!(broker.close_code(link), Some(close_code::NORMAL), "the setup was not answered");
    }
}

/// Withdrawals that were missed while a link was broken are made up for when it is back.
#[test]
fn a_broker_forgets_what_is_no_longer_reachable_through_a_neighbour() {
    let mut broker = broker();
    let caller = broker.link();
    for (exposers, status) in [(&b"\x81\x63add"[..], None), (b"\x80", Some(Status::UNKNOWN_METHOD))] {
        let below = broker.neighbour("below");
        let members = [("exposers", exposers), ("subscribers", b"\x80"), ("complete", &[0xf5])];
        assert_eq!(broker.command(below, "setup", "__config__", &members).0, Status::OK);
        let call = broker.call(caller, "add", None);
        assert_eq!(broker.answer(caller, call).map(|(status, _)| status), status);
        broker.router.closed(below, 0);
        broker.received(caller);
    }
}

#[test]
fn a_stopping_broker_answers_the_open_calls_of_its_neighbours_and_refuses_new_ones() {
    let mut broker = broker();
    let (neighbour, local, server) = (broker.neighbour("near"), broker.link(), broker.link());
    broker.expose(server, "add");
    let open = broker.call(neighbour, "add", None);
    broker.router.drain(false);
    assert_eq!(broker.failed(neighbour, "add", None), Status::UNAVAILABLE);
    let of_local = broker.call(local, "add", None);
    assert_eq!(broker.calls(server), [open, of_local]);
    assert_eq!(broker.close_code(neighbour), None);
    assert!(!broker.output.contains(&Output::Drained));

    broker.send(server, frame::response(open, Status::OK, &[3]));
    broker.router.drain(false);
    assert_eq!(broker.answer(neighbour, open), Some((Status::OK, vec![3])));
    assert_eq!(broker.close_code(neighbour), Some(close_code::GOING_AWAY));
    assert_eq!(broker.output.last(), Some(&Output::Drained), "it does not wait for a component's call");
}

#[test]
fn a_broker_that_gives_up_on_a_call_does_not_claim_to_have_drained() {
    let mut broker = broker();
    let (neighbour, server) = (broker.neighbour("near"), broker.link());
    broker.expose(server, "add");
    broker.call(neighbour, "add", None);
    broker.router.drain(true);
    assert_eq!(broker.close_code(neighbour), None);
    assert_eq!(broker.output.last(), Some(&Output::Drained));
}

#[test]
fn unanswered_calls_take_another_route_only_if_the_closing_broker_has_drained() {
    for has_drained in [true, false] {
        let mut broker = broker();
        let (caller, first, second) = (broker.link(), broker.neighbour("first"), broker.neighbour("second"));
        broker.expose(first, "add");
        broker.expose(second, "add");
        let id = broker.call(caller, "add", None);
        assert_eq!(broker.calls(first), [id]);
        if has_drained {
            broker.router.closed_after_draining(first, 0);
        } else {
            broker.router.closed(first, 0);
        }
        assert_eq!(broker.calls(second), Vec::from_iter(has_drained.then_some(id)));
        let status = broker.answer(caller, id).map(|(status, _)| status);
        assert_eq!(status, (!has_drained).then_some(Status::UNAVAILABLE));
    }
}

#[test]
fn keys_and_private_topics_outlive_the_broker() {
    let config = || Config { needs_proof: true, ..config("b", 1) };
    let keys = || Passwords { own: None };
    let mut broker = with(config(), keys());
    for name in ["admin", "one"] {
        let link = broker.link();
        let id = broker.id();
        broker.send(link, register(id, name, "11", b"k"));
        assert_eq!(broker.answer(link, id), Some((Status::OK, vec![])));
    }
    let admin = broker.proved("admin");
    for (topic, command) in [("t", "private_topic"), ("u", "private_topic"), ("u", "public_topic")] {
        assert_eq!(broker.command(admin, command, topic, &[]).0, Status::OK);
    }
    broker.restart(config(), keys());
    let (admin, one) = (broker.proved("admin"), broker.proved("one"));
    assert_eq!(broker.command(one, "subscribe", "t", &[]), refused("unauthorized"));
    assert_eq!(broker.command(one, "subscribe", "u", &[]).0, Status::OK);
    assert_eq!(broker.command(admin, "authorize", "t", &[("cid", &text("one"))]).0, Status::OK);
    broker.restart(config(), keys());
    let one = broker.proved("one");
    assert_eq!(broker.command(one, "subscribe", "t", &[]).0, Status::OK);
    let id = broker.id();
    broker.send(one, unregister(id));
    assert_eq!(broker.answer(one, id), Some((Status::OK, vec![])));
    assert_eq!(broker.kept.keys().collect::<Vec<_>>(), ["key/admin", "topic/1/./t"]);
}

#[test]
fn saved_tables_can_be_loaded_after_a_restart() {
    let mut broker = broker();
    let (admin, one) = (broker.named("admin"), broker.named("one"));
    assert_eq!(broker.command(admin, "load_config", "__config__", &[]), refused("nothing was saved"));
    broker.expose(one, "add");
    assert_eq!(broker.command(admin, "private_topic", "t", &[]).0, Status::OK);
    assert_eq!(broker.command(admin, "save_config", "__config__", &[]).0, Status::OK);
    assert_eq!(broker.command(admin, "public_topic", "t", &[]).0, Status::OK);
    assert_eq!(broker.command(admin, "private_topic", "u", &[]).0, Status::OK);
    broker.restart(config("b", 2), NoKeys);
    let admin = broker.named("admin");
    assert_eq!(broker.failed(admin, "add", None), Status::UNKNOWN_METHOD);
    assert_eq!(broker.command(admin, "load_config", "__config__", &[]).0, Status::OK);
    assert_eq!(broker.failed(admin, "add", None), Status::UNAVAILABLE, "its component is away");
    assert_eq!(broker.command(admin, "private_topics_config", "__config__", &[]).1, b"\xa1\x61t\x80");
    broker.restart(config("b", 3), NoKeys);
    let admin = broker.named("admin");
    assert_eq!(broker.command(admin, "private_topics_config", "__config__", &[]).1, b"\xa1\x61t\x80");
}

#[test]
fn a_grant_limits_what_a_peer_may_do_and_which_name_it_may_have() {
    let mut broker = with(Config { needs_proof: true, ..config("b", 1) }, Passwords { own: None });
    for (name, pin, status) in
        [("p", "publisher", Status::OK), ("a", "admin of x", Status::REFUSED), ("a.x", "admin of x", Status::OK)]
    {
        let link = broker.link();
        let id = broker.id();
        broker.send(link, register(id, name, pin, b"k"));
        assert_eq!(broker.answer(link, id).map(|(status, _)| status), Some(status), "{name}");
    }
    let publisher = broker.proved("p");
    assert_eq!(broker.command(publisher, "subscribe", "t", &[]), refused("unauthorized"));
    assert_eq!(broker.failed(publisher, "rid", None), Status::REFUSED);
    let subscriber = broker.granted(Grant::default());
    broker.subscribe(subscriber, "t");
    let args = args(1);
    broker.send(
        publisher,
        frame::publication(&Publication { id: None, flags: Flags::default(), topic: "t", args: &args }),
    );
    assert_eq!(broker.received(subscriber).len(), 1);

    let admin = broker.proved("a.x");
    assert_eq!(broker.command(admin, "private_topic", "t", &[]).0, Status::OK);
    assert_eq!(broker.command(admin, "shutdown", "__config__", &[]), refused("unauthorized"), "it has one tenant only");
    let operator = broker.granted(Grant { level: Level::Administer, ..Grant::default() });
    assert_eq!(broker.command(operator, "private_topics_config", "__config__", &[]).1, b"\xa0", "of its own tenant");
    assert_eq!(broker.command(operator, "shutdown", "__config__", &[]).0, Status::OK);

    let bound = broker.granted(Grant { tenant: Some("x".into()), ..Grant::default() });
    assert_eq!(
        broker.command(bound, "expose", "t", &[]),
        refused("unauthorized"),
        "the topic is private in its tenant"
    );
    assert_eq!(broker.identify(bound, "c"), Some(refused("the name belongs to another tenant")));
}

#[test]
fn copies_are_sent_only_of_what_a_component_is_busy_with() {
    let mut broker = broker();
    let (from, to) = (broker.link(), broker.link());
    broker.subscribe(to, "t");
    let ids = [1, 2, 3].map(|number| {
        let (id, args) = (broker.id(), args(number));
        let publication = Publication { id: Some(id), flags: Flags(Flags::ONCE), topic: "t", args: &args };
        broker.send(from, frame::publication(&publication));
        id
    });
    assert_eq!(broker.received(to).len(), 3);
    broker.pass(1_500);
    broker.send(to, frame::ack(ids[0]));
    assert_eq!(broker.received(to), [frame::ack2(ids[0])]);
    broker.pass(1_000);
    assert!(broker.received(to).is_empty(), "it has acked something a moment ago");
    broker.pass(1_500);
    let copies = broker.received(to);
    assert!(
        matches!(&copies[..], [one] if Frame::read(one).is_ok_and(|frame| matches!(frame, Frame::Publication(one) if one.id == Some(ids[1]))))
    );
    for copy in 0..2 {
        broker.send(to, frame::ack(ids[1]));
        assert_eq!(broker.received(to).len(), copy, "the ack2 follows the ack of the last copy");
    }
}

#[test]
fn a_name_without_topics_is_forgotten_and_one_that_is_away_makes_room() {
    let mut broker = with(Config { names_max: 2, ..config("b", 1) }, NoKeys);
    for number in 0..5 {
        let link = broker.named(&format!("job-{number}"));
        broker.router.closed(link, 0);
    }
    let (one, two) = (broker.named("one"), broker.named("two"));
    broker.expose(one, "add");
    let late = broker.link();
    assert_eq!(broker.identify(late, "late"), Some(refused("too many names")));
    broker.router.closed(one, 0);
    assert_eq!(broker.identify(late, "late").map(|(status, _)| status), Some(Status::OK));
    assert_eq!(broker.failed(two, "add", None), Status::UNKNOWN_METHOD);
}

#[test]
fn a_name_that_becomes_free_goes_to_one_link_only() {
    let mut broker = broker();
    let (holder, rival, third) = (broker.named("a"), broker.link(), broker.link());
    let contested = broker.id();
    broker.send(rival, frame::identity(contested, "a", None));
    assert_eq!(broker.answer(rival, contested), None, "the holder is pinged first");
    // The holder takes another name, and somebody else is faster than the rival.
    assert_eq!(broker.identify(holder, "c").map(|(status, _)| status), Some(Status::OK));
    assert_eq!(broker.identify(third, "a").map(|(status, _)| status), Some(Status::OK));
    broker.router.closed(holder, 0);
    assert_eq!(broker.answer(rival, contested), None, "the third link is pinged, too");
    broker.router.answered(third, 0);
    assert_eq!(broker.answer(rival, contested), Some(refused("the name is in use")));
    broker.router.closed(rival, 0);
    broker.expose(third, "add");
    let caller = broker.link();
    let id = broker.call(caller, "add", None);
    assert_eq!(broker.calls(third), [id]);
}

#[test]
fn messages_in_a_burst_are_routed_like_single_ones() {
    let outputs = |is_burst: bool| {
        let mut broker = broker();
        let [one, two, three, four] = [(); 4].map(|()| broker.link());
        for (link, topic) in [(two, "a"), (three, "a"), (three, "b"), (three, "c/d"), (four, "c/*")] {
            broker.subscribe(link, topic);
        }
        let runs = [(one, "a"), (two, "a"), (two, "b"), (two, "c/d"), (two, "nobody"), (one, "a")];
        let mut messages = Vec::new();
        for (link, topic) in runs {
            for number in 0..3 {
                let publication = Publication { id: None, flags: Flags::default(), topic, args: &args(number) };
                messages.push((link, frame::publication(&publication)));
            }
        }
        let (_, last) = messages.last().unwrap().clone();
        let unsubscribe = frame::command(broker.id(), "a", &[("cmd", &text("unsubscribe")[..])]);
        let cut = last[..last.len() - 1].to_vec();
        messages.extend([(three, unsubscribe), (one, last.clone()), (one, cut), (one, last)]);
        for (link, message) in messages {
            if is_burst { broker.router.receive_next(link, message.into()) } else { broker.send(link, message) }
        }
        (broker.router.take_output(), broker.router.traffic().clone())
    };
    assert_eq!(outputs(true), outputs(false));
}
