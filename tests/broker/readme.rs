//! The curl commands of the README print what it shows. They are sent as curl would send them, so curl is not needed.
//! `tests/docs` runs all commands of the pages in a shell.

use std::collections::VecDeque;

use crate::common::{Broker, Connection, request};

const README: &str = include_str!("../../README.md");

/// `curl URL [-d BODY] [&]`, and the lines that are shown below it.
struct Example {
    command: String,
    shown: Vec<&'static str>,
}

fn examples() -> Vec<Example> {
    let mut examples = Vec::new();
    let mut lines = README.lines().peekable();
    while let Some(line) = lines.next() {
        let Some(mut command) = line.strip_prefix("$ curl ").map(str::to_owned) else { continue };
        while command.matches('\'').count() % 2 == 1 {
            command = format!("{command}\n{}", lines.next().expect("the end of a quote"));
        }
        let shown = std::iter::from_fn(|| lines.next_if(|line| !line.starts_with(['$', '`']))).collect();
        examples.push(Example { command, shown });
    }
    examples
}

/// The request that curl sends for these arguments.
fn curl(arguments: &str) -> Vec<u8> {
    let target = |url: &str| {
        assert!(url.starts_with('\'') || !url.contains(['&', ' ']), "a shell would cut {url}");
        url.trim_matches('\'').strip_prefix("localhost:6632").expect("the default address").to_owned()
    };
    match arguments.split_once(" -d ") {
        None => request("GET", &target(arguments), &[], b""),
        Some((url, body)) => {
            let body = body.strip_prefix('\'').and_then(|body| body.strip_suffix('\'')).expect("a body in quotes");
            request("POST", &target(url), &[("content-type", "application/x-www-form-urlencoded")], body.as_bytes())
        }
    }
}

/// An ephemeral id begins with 16 digits that change with each start of the broker.
fn without_epoch(text: &str) -> String {
    match text.trim_end().split_once(r#""id":"e:"#) {
        Some((before, after)) => format!(r#"{before}"id":"e:{}"#, &after[16..]),
        None => text.trim_end().to_owned(),
    }
}

/// The time that is left of a deadline changes too.
fn comparable(text: &str) -> String {
    let text = without_epoch(text);
    match text.split_once(r#""deadlineMs":"#) {
        Some((before, after)) => format!(r#"{before}"deadlineMs":{}"#, after.trim_start_matches(char::is_numeric)),
        None => text,
    }
}

#[test]
fn the_curl_commands_print_what_the_readme_shows() {
    let broker = Broker::start(&[]);
    let examples = examples();
    assert!(!examples.is_empty());
    // The commands whose output has not been shown yet, in the order in which they print it.
    let mut running = VecDeque::<Connection>::new();
    for Example { command, shown } in examples {
        let mut connection = broker.connect();
        connection.send(curl(command.trim_end_matches(" &")));
        running.push_front(connection);
        for line in shown {
            let printed = running.pop_front().expect("a command that prints this line").response();
            assert_eq!(comparable(printed.text()), comparable(line), "curl {command}");
        }
    }
    assert!(running.is_empty(), "the output of a command is not shown");
}
