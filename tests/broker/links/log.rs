//! What clients send stays text in the log.

use queen_testing::eventually;

use super::socket::{Socket, command, identity};
use crate::common::Broker;

#[test]
fn a_name_or_a_topic_cannot_forge_a_line_or_command_a_terminal() {
    for is_json in ["false", "true"] {
        let broker = Broker::start(&[("QUEEN_LOG_JSON", is_json)]);
        let mut link = Socket::open(&broker);
        assert_eq!(link.ask(&identity("ann\nforged name\r\u{1b}[2J")), 0);
        assert_eq!(link.ask(&command("private_topic", "t\nforged topic\u{9b}2J\u{2028}\u{7f}end", &[])), 10);
        let log = eventually("the line", || Some(broker.log()).filter(|log| log.contains("forged topic")));
        assert!(log.lines().all(|line| !line.starts_with("forged")), "{log}");
        assert!(!log.contains(['\r', '\u{1b}', '\u{9b}', '\u{2028}', '\u{7f}']), "{log:?}");
        assert!(log.contains(r"ann\nforged name\r"), "{log}");
    }
}
