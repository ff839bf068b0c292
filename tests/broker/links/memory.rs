//! What links send counts against the node's budgets.

use std::{io::Write as _, process::Command, thread};

use queen_testing::{eventually, short_or_long};
use queen_wire::websocket::Opcode;

use super::socket::{ID, Socket, UPGRADE, bytes, call, command, head, masked, publication, text};
use crate::common::{Broker, cpus};

const MIB: usize = 1 << 20;

/// A broker whose two budgets have 16 MiB each.
fn small_broker() -> Broker {
    let names = [
        "QUEEN_HTTP_MAX_BUFFERED_BYTES",
        "QUEEN_MAX_BODY_BYTES",
        "QUEEN_HTTP_MAX_UNSENT_BYTES",
        "QUEEN_HTTP_MAX_ANSWER_BYTES",
    ];
    Broker::start(&names.map(|name| (name, "16777216")))
}

fn metric(broker: &Broker, name: &str) -> usize {
    let page = broker.connect().get("/metrics/prometheus");
    page.text().lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok()).expect("the metric")
}

/// A first frame of a message, with more to come.
fn unfinished(bytes: usize) -> Vec<u8> {
    let mut frame = masked(Opcode::Binary, &vec![0; bytes]);
    frame[0] &= 0x7f;
    frame
}

#[test]
fn pongs_that_nobody_reads_do_not_pile_up() {
    let broker = Broker::start(&[]);
    let mut link = Socket::open(&broker);
    let pings = masked(Opcode::Ping, &[1; 125]).repeat(8000);
    (0..40).for_each(|_| link.write(&pings));
    link.write(&masked(Opcode::Ping, b"last"));
    let pongs = (0..).take_while(|_| link.next(Opcode::Pong) != b"last").count();
    assert!(pongs < 40 * 8000 / 2, "{pongs}: more than the sockets hold");
}

#[test]
fn unfinished_messages_share_one_budget_with_unfinished_requests() {
    let broker = small_broker();
    let mut holders = [7, 3].map(|mib| {
        let mut link = Socket::open(&broker);
        link.write(&unfinished(mib * MIB));
        link.settle();
        link
    });
    let mut late = Socket::open(&broker);
    late.write(&unfinished(7 * MIB));
    let (code, reason) = late.closing();
    assert!(code == 1013 && reason.contains("QUEEN_HTTP_MAX_BUFFERED_BYTES"), "{code} {reason}");
    let refused = broker.connect().post("/api/v1/push", vec![b' '; 7 * MIB]);
    assert!(refused.status == 503 && refused.text().contains("QUEEN_HTTP_MAX_BUFFERED_BYTES"), "{refused:?}");
    assert_eq!(Socket::open(&broker).ask(&call("rid", b"\x80")), 0, "small messages pass");

    for holder in &mut holders {
        holder.write(&masked(Opcode::Close, b""));
        holder.closing();
    }
    assert_eq!(Socket::open(&broker).ask(&call("rid", &bytes(12 * MIB))), 0);
    let mut beyond = Socket::open(&broker);
    beyond.send(&call("rid", &bytes(17 * MIB)));
    assert_eq!(beyond.closing(), (1009, "the message is larger than QUEEN_HTTP_MAX_BUFFERED_BYTES".into()));
}

#[test]
fn a_message_before_the_login_has_to_be_small() {
    let settings = [("JWT_ENABLED", "true"), ("JWT_SECRET", crate::common::SECRET)];
    let broker = Broker::start(&settings);
    let mut stranger = Socket::open(&broker);
    stranger.write(&unfinished(65 << 10));
    assert_eq!(stranger.closing(), (1009, "a message may have 64 KiB before the login".into()));

    let token = crate::common::token(&serde_json::json!({ "role": "read-write", "exp": crate::common::in_s(600) }));
    let mut known = Socket::new(std::net::TcpStream::connect(broker.address()).expect("a connection"));
    known.write(format!("{UPGRADE}Authorization: Bearer {token}\r\n\r\n").as_bytes());
    known.head();
    assert_eq!(known.ask(&call("rid", &bytes(MIB))), 0);
}

#[test]
fn subscribers_that_do_not_read_share_one_budget_and_leave_room_for_others() {
    for (size, count) in [(MIB / 4, 80), (4000, 5000)] {
        let broker = small_broker();
        // No queue can have these names, so nothing waits for the store.
        let topics = ["a*", "b*", "c*"];
        let stalled = topics.map(|topic| {
            let mut link = Socket::open(&broker);
            link.subscribe(topic);
            link
        });
        let mut publisher = Socket::open(&broker);
        for topic in topics {
            publisher.write(&masked(Opcode::Binary, &publication(topic, &bytes(size))).repeat(count));
        }
        eventually("drops", || (metric(&broker, "queen_rembus_dropped_total{reason=\"slow_link\"}") > 0).then_some(()));
        eventually("the charge", || (1..13 * MIB).contains(&metric(&broker, "queen_http_unsent_bytes")).then_some(()));
        assert_eq!(publisher.ask(&call("rid", &bytes(2 * MIB))), 0);
        drop(stalled);
        eventually("the memory", || (metric(&broker, "queen_http_unsent_bytes") == 0).then_some(()));
    }
}

#[test]
fn a_large_publication_counts_once_for_all_its_subscribers() {
    let broker = small_broker();
    let subscribers: Vec<_> = (0..short_or_long(6, 10))
        .map(|number| {
            let mut link = Socket::open(&broker);
            link.subscribe("t");
            if number % 2 == 0 {
                link.write(&masked(Opcode::Text, br#"{"id":1,"method":"rid","params":[]}"#));
                link.next(Opcode::Text);
            }
            link
        })
        .collect();
    let mut publisher = Socket::open(&broker);
    publisher.send(&publication("t", &text(&"x".repeat(4 * MIB))));
    for (number, mut link) in subscribers.into_iter().enumerate() {
        assert!(link.next(if number % 2 == 0 { Opcode::Text } else { Opcode::Binary }).len() > 4 * MIB);
    }
}

/// Makes a message when its turn comes.
type Make = Box<dyn Fn() -> Vec<u8>>;

/// Messages of all kinds with about this many bytes.
fn largest_messages(size: usize) -> Vec<(String, Opcode, Make)> {
    let list = move |item: &[u8]| [head(0x80, size / item.len()), item.repeat(size / item.len())].concat();
    let long = move || text(&"x".repeat(size));
    let topics = move || {
        let count = size / 1005;
        [head(0x80, count), (0..count).flat_map(|number| text(&format!("{number:01000}"))).collect()].concat()
    };
    let binary: Vec<(&str, Make)> = vec![
        ("identity", Box::new(move || [b"\x84\x00", ID, &text("ann"), &bytes(size)].concat())),
        ("publication", Box::new(move || publication("t", &bytes(size)))),
        ("acked publication", Box::new(move || [b"\x84\x11", ID, &text("t"), &text(&"x".repeat(size))].concat())),
        ("publication to a queue", Box::new(move || publication("queue", &long()))),
        ("publication of undefined", Box::new(move || publication("t", &list(b"\xf7")))),
        ("call", Box::new(move || call("m", &bytes(size)))),
        ("direct call", Box::new(move || [b"\x85\x02", ID, &text("m"), &text("reader"), &bytes(size)].concat())),
        ("subscribe", Box::new(move || command("subscribe", "u", &[("touch", &list(b"\x60"))]))),
        ("setup", Box::new(move || command("setup", "__config__", &[("subscribers", &topics())]))),
        (
            "setup with one topic",
            Box::new(move || command("setup", "c", &[("exposers", &[b"\x81", &long()[..]].concat())])),
        ),
        ("reactive", Box::new(move || command("setup", "__config__", &[("missed", &list(b"\x61x"))]))),
        ("unknown command", Box::new(move || command(&"x".repeat(size), "t", &[]))),
        ("response", Box::new(move || [b"\x84\x04", ID, b"\x00", &bytes(size)].concat())),
        ("ack", Box::new(move || [b"\x83\x05", ID, &bytes(size)].concat())),
        ("ack2", Box::new(move || [b"\x83\x06", ID, &bytes(size)].concat())),
        ("unregister", Box::new(move || [b"\x83\x09", ID, &bytes(size)].concat())),
        ("register", Box::new(move || [b"\x85\x0a", ID, &text("ann"), &long(), b"\x40"].concat())),
        ("attestation", Box::new(move || [b"\x84\x0b", ID, &text("ann"), &bytes(size)].concat())),
    ];
    let texts = [
        (r#"{"method":"t","params":["#, r#"{"t":1},"#, "0]}"),
        (r#"{"method":"t","params":["#, "1.1,", "0]}"),
        (r#"{"method":"queue","params":[""#, "xxxx", r#""]}"#),
        (r#"{"id":1,"method":"m","params":[""#, "xxxx", r#""]}"#),
        (r#"{"id":1,"method":"t","params":{"type":16,"data":[""#, "xxxx", r#""]}}"#),
        (r#"{"id":1,"params":{"type":0,"cid":"ann","meta":""#, "xxxx", r#""}}"#),
        (r#"{"id":1,"method":"u","params":{"type":3,"data":{"cmd":"subscribe","more":""#, "xxxx", r#""}}}"#),
        (r#"{"id":1,"result":{"type":4,"sts":0,"data":{"$cbor":""#, "QUFB", r#""}}}"#),
        (r#"{"id":1,"result":{"type":5,"more":""#, "xxxx", r#""}}"#),
        (r#"{"id":1,"result":{"type":6,"more":""#, "xxxx", r#""}}"#),
        (r#"{"id":1,"params":{"type":9,"more":""#, "xxxx", r#""}}"#),
        (r#"{"id":1,"method":"ann","params":{"type":10,"pin":"","key_val":""#, "QUFB", r#""}}"#),
        (r#"{"id":1,"method":"ann","params":{"type":11,"signature":""#, "QUFB", r#""}}"#),
    ];
    let texts = texts.into_iter().map(move |(before, middle, after)| {
        let make = move || [before, &middle.repeat(size / middle.len()), after].concat().into_bytes();
        (format!("{before}{middle}"), Opcode::Text, Box::new(make) as Make)
    });
    binary.into_iter().map(|(name, make)| (name.to_owned(), Opcode::Binary, make)).chain(texts).collect()
}

/// Ten clients send each message at once to a broker that has 500 MB. Two components get what is passed on, one as CBOR
/// and one as JSON.
fn send_from_ten_clients(messages: Vec<(String, Opcode, Make)>) {
    let directory = tempfile::tempdir().expect("a directory");
    let mut program = Command::new("prlimit");
    program.args(["--data=500000000", env!("CARGO_BIN_EXE_queen")]);
    let mut broker = queen_testing::Broker::start(program, directory.path(), [("QUEEN_DATA_CPUS", cpus(2))]);
    broker.wait_until_healthy();
    assert_eq!(broker.connect().post("/api/v1/configure", r#"{"queue":"queue"}"#).status, 200);
    queen_testing::sample(messages, |(name, opcode, make)| {
        let message = masked(opcode, &make());
        let readers = [false, true].map(|is_text| {
            let mut link = Socket::open(&broker);
            ["t", "*", "queue"].iter().for_each(|topic| link.subscribe(topic));
            if is_text {
                link.write(&masked(Opcode::Text, br#"{"id":1,"method":"rid","params":[]}"#));
                link.next(Opcode::Text);
            } else {
                assert_eq!(link.ask(&command("expose", "m", &[])), 0);
                link.ask(&crate::links::socket::identity("reader"));
            }
            let mut stream = link.0.try_clone().expect("a socket");
            (link, thread::spawn(move || std::io::copy(&mut stream, &mut std::io::sink())))
        });
        let send = || {
            let mut link = Socket::open(&broker);
            // A busy broker may end the connection before it has dropped all of a refused message.
            let _sent_or_refused =
                link.0.write_all(&message).and_then(|()| link.0.write_all(&masked(Opcode::Ping, b"")));
            loop {
                match link.try_frame().unwrap_or_else(|error| panic!("{name}: {error}")) {
                    (10, ..) => return true,
                    (8, _, payload) => {
                        let reason = String::from_utf8_lossy(&payload[2..]);
                        assert!(reason.contains("QUEEN_HTTP_MAX_"), "{name}: {reason}");
                        return false;
                    }
                    _ => {}
                }
            }
        };
        let served = thread::scope(|scope| {
            let clients: Vec<_> = (0..10).map(|_| scope.spawn(send)).collect();
            clients.into_iter().map(|client| usize::from(client.join().expect("an answer"))).sum::<usize>()
        });
        println!("{name}: {served} of 10 were served");
        // The router is done with a message when it answers what comes after it.
        assert_eq!(Socket::open(&broker).ask(&call("rid", b"\x80")), 0, "{name}");
        for (link, reader) in readers {
            let _gone_already = link.0.shutdown(std::net::Shutdown::Both);
            let _closed_or_reset = reader.join().expect("a reader");
        }
        assert!(broker.exited().is_none(), "{name}");
    });
    assert!(broker.sigterm().success());
}

/// The largest message, about the largest for which 500 MB have a budget, and a size of which several fit.
const SIZES: [usize; 3] = [60 * MIB - 200, 46 * MIB, 15 * MIB];

#[test]
fn ten_of_the_largest_publications_at_once_are_served_or_refused_within_500_mb() {
    let of_size =
        |&size| (format!("{size} bytes"), Opcode::Binary, Box::new(move || publication("t", &bytes(size))) as Make);
    send_from_ten_clients(short_or_long(&SIZES[1..2], &SIZES).iter().map(of_size).collect());
}

#[test]
fn messages_of_every_kind_are_served_or_refused() {
    send_from_ten_clients(largest_messages(short_or_long(3_000, 100_000)));
}

#[test]
#[ignore = "slow: ./test --full"]
fn ten_of_the_largest_messages_of_every_kind_are_refused_within_500_mb() {
    send_from_ten_clients(largest_messages(SIZES[0]));
}

#[test]
#[ignore = "slow: ./test --full"]
fn ten_messages_of_every_kind_that_fill_the_budget_are_served_or_refused_within_500_mb() {
    send_from_ten_clients(largest_messages(SIZES[1]));
}

#[test]
#[ignore = "slow: ./test --full"]
fn ten_messages_of_every_kind_of_which_several_fit_are_served_or_refused_within_500_mb() {
    send_from_ten_clients(largest_messages(SIZES[2]));
}
