//! What `queen queue show` adds to a queue's contents: its rates and SLA in the cluster, and its dead letters by error.
//!
//! An older broker or a token with few rights may withhold these. Then a note says why, and the rest is still shown.

use std::{thread, time::Duration};

use serde_json::{Value, json};

use super::Kind;
use crate::{
    client::{Client, escaped},
    dlq::ErrorCounts,
    error::Result,
    members,
    output::{self, cells::plain, note, safe},
};

/// How long to wait for the rates of a queue that the brokers only now begin to measure.
const MEASURING_TIME: Duration = Duration::from_secs(1);

/// The errors in the table.
const ERROR_ROWS: usize = 10;

pub(super) fn read_rates(client: &Client, name: &str, kind: Kind) -> Result<Value> {
    client.get(&format!("/api/v1/live/queue?queue={}&kind={kind}", escaped(name)))
}

/// Adds `rates`, `sla` and the `missing` members to a queue's description. Returns a line for each of those members.
pub(super) fn add_rates(
    mut view: Result<Value>,
    read_again: impl FnOnce() -> Result<Value>,
    queue: &mut Value,
) -> String {
    if view.as_ref().is_ok_and(|view| view["rates"].is_null()) {
        thread::sleep(MEASURING_TIME);
        view = read_again();
    }
    let view = or_note("rates and SLA", view).unwrap_or_default();
    for member in ["rates", "sla", "missing"] {
        queue[member] = view[member].clone();
    }
    members::missing(&view).iter().map(|text| safe(text).into_owned() + "\n").collect()
}

/// Adds `deadLetterErrors` if the queue has dead letters, and returns them as a paragraph.
pub(super) fn add_errors(client: &Client, name: &str, queue: &mut Value) -> String {
    if queue["deadLetters"].as_u64().unwrap_or(0) == 0 {
        return String::new();
    }
    let counts = or_note("the errors of dead letters", ErrorCounts::first(client, name));
    queue["deadLetterErrors"] = json!(counts);
    counts.map(|counts| format!("\n{}", counts.table(ERROR_ROWS))).unwrap_or_default()
}

fn or_note<T>(what: &str, result: Result<T>) -> Option<T> {
    result.inspect_err(|error| note(&format!("{what} are left out, because {error}"))).ok()
}

pub(super) fn per_second(rate: &Value) -> String {
    format!("{}/s", plain(rate))
}

pub(super) fn pushed(rates: &Value) -> String {
    let bytes = rates["pushedBytes"].as_f64().unwrap_or(0.0) as u64;
    format!("{}, {}/s", per_second(&rates["pushed"]), output::bytes(bytes))
}

pub(super) fn sla(sla: &Value) -> String {
    let [target, state, missed, messages] =
        [&sla["target"], &sla["state"], &sla["last1h"]["missed"], &sla["last1h"]["messages"]].map(plain);
    let overdue = sla["overdue"].as_u64().map(|overdue| format!(", {overdue} overdue")).unwrap_or_default();
    format!("{target}: {state}; {missed} of {messages} missed in the last hour{overdue}")
}
