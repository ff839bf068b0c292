//! Frames that break the rules, and how links are closed.

use std::time::Instant;

use queen_testing::eventually;
use queen_wire::websocket::Opcode;

use super::socket::{Socket, bytes, call, masked, publication};
use crate::common::Broker;

fn close(code: u16, reason: &[u8]) -> Vec<u8> {
    masked(Opcode::Close, &[&code.to_be_bytes(), reason].concat())
}

#[test]
fn a_broken_rule_closes_the_link_with_its_code_a_reason_and_a_line_in_the_log() {
    let broker = Broker::start(&[]);
    let deep = format!(r#"{{"method":"t","params":{}{}}}"#, "[".repeat(300), "]".repeat(300));
    for (input, code, named) in [
        (masked(Opcode::Binary, b"\x01"), 1007, "no Rembus frame"),
        (masked(Opcode::Binary, &publication("t", &[vec![0x81; 300], vec![0]].concat())), 1007, "too deeply"),
        (masked(Opcode::Text, deep.as_bytes()), 1007, "too deeply"),
        (masked(Opcode::Text, b"no JSON"), 1007, "not JSON"),
        (masked(Opcode::Text, b"\xff"), 1007, "UTF-8"),
        (b"\x82\x00".to_vec(), 1002, "mask"),
        (b"\xc2\x80\0\0\0\0".to_vec(), 1002, "reserved bit"),
        (b"\x83\x80\0\0\0\0".to_vec(), 1002, "opcode"),
        (b"\x82\xff\0\0\0\0\x03\xc0\0\x01\0\0\0\0".to_vec(), 1009, "60 MiB"),
        (masked(Opcode::Ping, &[0; 126]), 1002, "125 bytes"),
        (masked(Opcode::Continuation, b""), 1002, "first frame"),
        (masked(Opcode::Close, b"\x03"), 1002, "two bytes"),
        (close(1000, b"\xff"), 1007, "UTF-8"),
    ] {
        let mut link = Socket::open(&broker);
        link.write(&input);
        let (found, reason) = link.closing();
        assert!(found == code && reason.contains(named), "{named}: {found} {reason}");
        assert!(link.ends());
        let line = format!("{} with {code}: {reason}", link.0.local_addr().expect("a socket"));
        eventually(&line, || broker.log().contains(&line).then_some(()));
    }
}

#[test]
fn many_faults_do_not_flood_the_log() {
    let started = Instant::now();
    let mut broker = Broker::start(&[]);
    for _ in 0..150 {
        let mut link = Socket::open(&broker);
        link.send(b"\x01");
        assert_eq!(link.closing().0, 1007);
    }
    broker.sigterm();
    let lines = broker.log().matches("closing the link").count();
    // The broker may log 20 lines in ten seconds.
    let allowed = 20 * (1 + started.elapsed().as_secs() / 10);
    assert!((1..=allowed).contains(&(lines as u64)), "{lines}");
}

#[test]
fn a_close_is_answered_with_its_code_unless_that_must_not_be_sent() {
    let broker = Broker::start(&[]);
    let allowed = [1000, 1001, 1003, 1007, 1011, 3000, 4999].map(|code| (code, code));
    let forbidden = [0, 999, 1004, 1005, 1006, 1015, 1016, 2999, 5000].map(|code| (code, 1002));
    for (code, answer) in allowed.into_iter().chain(forbidden) {
        let mut link = Socket::open(&broker);
        link.write(&close(code, b"bye"));
        assert_eq!(link.closing().0, answer, "{code}");
        assert!(link.ends(), "{code}");
    }
}

#[test]
fn nothing_counts_after_a_close_or_a_fault() {
    let broker = Broker::start(&[]);
    let mut subscriber = Socket::open(&broker);
    subscriber.subscribe("t");
    for last in [close(1000, b""), masked(Opcode::Text, b"no JSON")] {
        let mut link = Socket::open(&broker);
        link.write(&[last, masked(Opcode::Ping, b""), masked(Opcode::Binary, &publication("t", b"\x01"))].concat());
        assert_eq!(link.try_frame().expect("a frame").0, Opcode::Close as u8);
        assert!(link.ends());
    }
    Socket::open(&broker).send(&publication("t", b"\x02"));
    assert_eq!(subscriber.next(Opcode::Binary), publication("t", b"\x02"));
}

#[test]
fn a_client_that_is_still_sending_gets_the_close_frame() {
    let broker = Broker::start(&[]);
    let mut link = Socket::open(&broker);
    link.write(&[masked(Opcode::Continuation, b""), masked(Opcode::Binary, &vec![0; 20 << 20])].concat());
    assert_eq!(link.closing().0, 1002);
}

#[test]
fn a_message_may_come_in_frames_with_pings_between_them() {
    let broker = Broker::start(&[]);
    let (mut subscriber, mut publisher) = (Socket::open(&broker), Socket::open(&broker));
    subscriber.subscribe("t");
    let message = publication("t", &bytes(300_001));
    for (at, piece) in message.chunks(70_001).enumerate() {
        let mut frame = masked(if at == 0 { Opcode::Binary } else { Opcode::Continuation }, piece);
        frame[0] &= 0x7f;
        publisher.write(&frame);
        publisher.settle();
    }
    publisher.write(&masked(Opcode::Continuation, b""));
    assert!(subscriber.next(Opcode::Binary) == message);
    assert_eq!(publisher.ask(&call("rid", b"\x80")), 0);
}
