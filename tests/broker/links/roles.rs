//! Every command and every way to log in, for each role: a link gets what the table in the manual gives its role.

use std::net::TcpStream;

use queen_rembus::{
    cbor::Reader,
    frame::{self, FIRST_CHALLENGE, Flags, Frame, FrameId, Publication, Status},
    router::command_names,
};
use queen_wire::{pem, websocket::Opcode};
use rustls::{SignatureScheme, crypto::ring::sign::any_supported_type};
use serde_json::json;

use super::socket::{ID, Socket, UPGRADE, call, command, head, masked, text};
use crate::common::{Broker, SECRET, cpus, token};

const MANUAL: &str = include_str!("../../../docs/operate/access.md");
const PRIVATE_KEY: &[u8] = include_bytes!("../../../shards/lib/auth/tests/keys/p256.pem");
const PUBLIC_KEY: &str = include_str!("../../../shards/lib/auth/tests/keys/p256-public.pem");

const PIN: &str = "a pin";
const FRAME_ID: FrameId = FrameId(*b"12345678");

/// The rows of the table. Each has the rights of those before it.
const ROLES: [&str; 6] = ["no role", "read-only", "write-only", "read-write", "admin", "operator"];

/// Whether the manual gives a role a command, or one of `publish`, `rpc` and `receive`.
fn is_given(role: &str, right: &str) -> bool {
    let section = MANUAL.split("\n## ").find(|section| section.starts_with("Roles in Rembus")).expect("the section");
    let row = |role: &str| {
        let is_of_role = |line: &&str| line.split('|').nth(1).is_some_and(|cell| cell.contains(role));
        section.lines().find(is_of_role).expect("a row for each role")
    };
    let first = ROLES.iter().position(|role| row(role).contains(&format!("`{right}`")));
    let first = first.unwrap_or_else(|| panic!("docs/operate/access.md does not say which role may use `{right}`"));
    ROLES[first..].contains(&role)
}

fn token_of(role: &str) -> String {
    token(&match role {
        "operator" => json!({ "role": "admin" }),
        _ => json!({ "role": role, "tenant_id": "00000000-0000-0000-0000-000000000001" }),
    })
}

/// On one shard, the router learns of a link's end before it hears from the next.
fn start(settings: &[(&str, &str)]) -> Broker {
    let cpus = cpus(1);
    let own = [
        ("JWT_ENABLED", "true"),
        ("JWT_SECRET", SECRET),
        ("QUEEN_TENANCY_HEADER", "true"),
        ("QUEEN_REMBUS_PIN", PIN),
        ("QUEEN_DATA_CPUS", &cpus),
    ];
    Broker::start(&[&own, settings].concat())
}

/// A link, and what it was sent besides responses.
struct Link {
    socket: Socket,
    has_publication: bool,
    has_call: bool,
}

impl Link {
    /// `None` if the token is refused.
    fn open(broker: &Broker, token: Option<&str>) -> Option<Self> {
        let mut socket = Socket::new(TcpStream::connect(broker.address()).expect("a connection"));
        let line = token.map(|token| format!("Authorization: Bearer {token}\r\n")).unwrap_or_default();
        socket.write(format!("{UPGRADE}{line}\r\n").as_bytes());
        let head = socket.head();
        assert!(head.starts_with("HTTP/1.1 101 ") || head.starts_with("HTTP/1.1 403 "), "{head}");
        head.contains(" 101 ").then_some(Self { socket, has_publication: false, has_call: false })
    }

    /// The status and the data of the next response to this id. An ack counts as one.
    fn response(&mut self, to: FrameId) -> (Status, Vec<u8>) {
        loop {
            // A new kind of frame does not compile here until it has its place in this test.
            match Frame::read(&self.socket.next(Opcode::Binary)).expect("a frame") {
                Frame::Response { id, status, data } if id == to => return (status, data.unwrap_or_default().into()),
                Frame::Ack(id) if id == to => return (Status::OK, Vec::new()),
                Frame::Publication(_) => self.has_publication = true,
                Frame::Call { .. } => self.has_call = true,
                Frame::Response { .. } | Frame::Ack(_) | Frame::Ack2(_) | Frame::Command { .. } => {}
                Frame::Identity { .. } | Frame::Attestation { .. } | Frame::Register { .. } | Frame::Unregister(_) => {
                    panic!("only those who log in send this");
                }
            }
        }
    }

    fn ask(&mut self, frame: &[u8]) -> Status {
        self.socket.send(frame);
        self.response(FRAME_ID).0
    }

    /// With the members that any command may need.
    fn command(&mut self, name: &str, topic: &str) -> Status {
        self.ask(&command(name, topic, &[("status", b"\xf5"), ("cid", &text("somebody"))]))
    }

    /// Reads all that the router has sent so far.
    fn settle(&mut self) {
        assert_eq!(self.command("no command", "t"), Status::UNKNOWN_COMMAND);
    }

    fn publish(&mut self, topic: &str, id: FrameId) {
        let publication = Publication { id: Some(id), flags: Flags(Flags::ACKED), topic, args: b"\x80" };
        self.socket.send(&frame::publication(&publication));
        self.response(id);
    }

    fn prove(&mut self, challenged: FrameId, name: &str, port: Option<u16>) {
        let (status, data) = self.response(challenged);
        assert_eq!(status, Status::CHALLENGE);
        let challenge = Reader::new(&data).bytes().expect("a challenge");
        let short = |kind: u8, bytes: &[u8]| [&[kind | u8::try_from(bytes.len()).expect("short")][..], bytes].concat();
        let signed = [vec![0x82], short(0x40, challenge), short(0x60, name.as_bytes())].concat();
        let key = any_supported_type(&pem::private_key(PRIVATE_KEY).expect("PEM")).expect("a key");
        let signature = key.choose_scheme(&[SignatureScheme::ECDSA_NISTP256_SHA256]).expect("P-256").sign(&signed);
        self.socket.send(&frame::attestation(challenged, name, &signature.expect("a signature"), port));
        assert_eq!(self.response(challenged).0, Status::OK);
    }

    fn close(mut self) {
        self.socket.write(&masked(Opcode::Close, &[]));
        while self.socket.try_frame().is_ok() {}
    }
}

/// A way to log in. With a port, the peer says that it is a broker.
#[derive(Clone, Copy, Debug)]
enum Login {
    Anonymous,
    Named(Option<u16>),
    Key(Option<u16>),
    /// It opens the link with a token of this role, and then proves a key.
    KeyBehind(&'static str),
}

impl Login {
    /// `None` if the credential is refused.
    fn link(self, broker: &Broker, credential: Option<&str>, name: &str) -> Option<Link> {
        let (port, opener) = match self {
            Self::Anonymous => return Link::open(broker, credential),
            Self::Named(port) => {
                let mut link = Link::open(broker, credential)?;
                assert_eq!(link.ask(&frame::identity(FRAME_ID, name, port)), Status::OK);
                return Some(link);
            }
            Self::Key(port) => (port, None),
            Self::KeyBehind(role) => (None, Some(token_of(role))),
        };
        let mut link = Link::open(broker, opener.as_deref()).expect("a link");
        let register = [&head(0x80, 5)[..], b"\x0a", ID, &text(name), &text(credential?), &text(PUBLIC_KEY)].concat();
        if link.ask(&register) != Status::OK {
            return None;
        }
        let mut link = Link::open(broker, opener.as_deref()).expect("a link");
        if opener.is_some() {
            link.socket.send(&frame::identity(FRAME_ID, name, port));
        }
        link.prove(if opener.is_some() { FRAME_ID } else { FIRST_CHALLENGE }, name, port);
        Some(link)
    }
}

/// Logs in under the name of a component that is away, and tries everything. `name` is the name of its topic too.
fn check(broker: &Broker, login: Login, role: &str, credential: Option<&str>, name: &str) {
    let (case, member) = (format!("{role} by {login:?}"), token_of("read-write"));
    let mut away = Login::Named(None).link(broker, Some(&member), name).expect("a link");
    assert_eq!(["subscribe", "expose"].map(|command| away.command(command, name)), [Status::OK; 2]);
    away.close();
    let has_key = matches!(login, Login::Key(_) | Login::KeyBehind(_));
    // A publisher's key would lock that component out, so it only gets a name without topics.
    let keeps_topics = !has_key || is_given(role, "expose");
    if !keeps_topics {
        assert!(login.link(broker, credential, name).is_none(), "{case}: a name with topics");
        let mut back = Login::Named(None).link(broker, Some(&member), name).expect("a link");
        assert_eq!(["unsubscribe", "unexpose"].map(|command| back.command(command, name)), [Status::OK; 2]);
        back.close();
    }
    let link = login.link(broker, credential, name);
    assert_eq!(link.is_some(), is_given(role, "publish"), "{case}: the login");
    let Some(mut link) = link else { return };

    let mut other = Link::open(broker, Some(&member)).expect("a link");
    assert_eq!(["subscribe", "reactive"].map(|command| other.command(command, "out")), [Status::OK; 2]);
    link.publish("out", FrameId(std::array::from_fn(|at| name.as_bytes()[at])));
    other.settle();
    assert!(other.has_publication, "{case}: publish");
    assert_eq!(link.ask(&call("rid", b"\x80")) == Status::OK, is_given(role, "rpc"), "{case}: rpc");

    for command in ["subscribe", "expose", "reactive"] {
        link.command(command, name);
    }
    other.publish(name, FrameId(*b"receives"));
    other.socket.send(&frame::call(FrameId(*b"by topic"), name, b"\x80"));
    other.socket.send(&[b"\x85\x02\x48by name!", &text("any")[..], &text(name), b"\x80"].concat());
    other.settle();
    link.settle();
    assert_eq!([link.has_publication, link.has_call], [is_given(role, "receive"); 2], "{case}: receive");

    for command in command_names() {
        // One that may stop the broker is tried last of all.
        if command != "shutdown" || !is_given(role, command) {
            let expected = if is_given(role, command) { Status::OK } else { Status::REFUSED };
            assert_eq!(link.command(command, &format!("{command} of {name}")), expected, "{case}: {command}");
        }
    }
    if keeps_topics && !is_given(role, "unexpose") {
        assert_eq!(other.ask(&call(name, b"\x80")), Status::UNAVAILABLE, "{case}: the name keeps its topics");
    }
    assert_eq!(link.ask(&[b"\x82\x09", ID].concat()) == Status::OK, has_key, "{case}: unregister");
}

const WITHOUT_KEY: [Login; 3] = [Login::Anonymous, Login::Named(None), Login::Named(Some(1))];
const WITH_KEY: [Login; 4] =
    [Login::Key(None), Login::Key(Some(1)), Login::KeyBehind("write-only"), Login::KeyBehind("operator")];

#[test]
fn a_token_and_its_key_give_what_the_manual_gives_their_role() {
    let mut broker = start(&[]);
    let mut names = (0..).map(|number| format!("name{number:04}"));
    for login in WITHOUT_KEY.into_iter().chain(WITH_KEY) {
        for (role, name) in ROLES.into_iter().zip(&mut names) {
            check(&broker, login, role, Some(&token_of(role)), &name);
        }
    }
    for (login, name) in WITH_KEY.into_iter().zip(names) {
        check(&broker, login, "read-write", Some(PIN), &name);
    }
    assert!(is_given("operator", "shutdown"));
    Link::open(&broker, Some(&token_of("operator"))).expect("a link").socket.send(&command("shutdown", "t", &[]));
    assert!(broker.wait().success());
}

#[test]
fn a_link_that_needs_no_credential_has_the_rights_of_read_write() {
    for setting in [("QUEEN_REMBUS_AUTHENTICATED", "false"), ("QUEEN_REMBUS_LOOPBACK_OPEN", "true")] {
        let broker = start(&[setting]);
        for (number, login) in WITHOUT_KEY.into_iter().enumerate() {
            check(&broker, login, "read-write", None, &format!("name{number:04}"));
        }
    }
}

#[test]
fn a_link_without_a_credential_is_closed_whatever_it_sends() {
    let broker = start(&[]);
    let commands = command_names().map(|name| command(name, "t", &[]));
    let others = [call("rid", b"\x80"), super::socket::publication("t", b"\x80"), frame::identity(FRAME_ID, "a", None)];
    for frame in commands.chain(others) {
        let mut link = Link::open(&broker, None).expect("a link");
        link.socket.send(&frame);
        assert!(link.socket.closing().1.contains("proof"));
    }
}
