//! Names what was ignored in a request, in the header `x-queen-ignored`: members of the body that are unknown, query
//! parameters that are misspelled or misplaced, and values for which a default was used.
//!
//! Proxies and browsers add parameters of their own to GET requests, so there only misspelled ones are named.

use queen_wire::target::RawQuery;

use super::{
    fields::{Field, Kind},
    routes::{Route, Row},
};

/// The beginning of the header line.
const HEADER: &str = "\r\nx-queen-ignored: ";

/// The longest value of a header line, in bytes. Proxies allow a response's head 4 KiB.
const VALUE_BYTES_MAX: usize = 1000;

/// The most unknown parameters of a query that are compared with the known ones.
const PARAMETERS_MAX: usize = 64;

/// The end of a header line that has no room for all names.
const MORE: &str = ", and more";

/// The longest name that can be a misspelled one, in bytes.
const NAME_BYTES_MAX: usize = 32;

/// How similar a name has to be to a known one, from 0 to 1.
const SIMILARITY_MIN: f64 = 0.7;

/// The header line for the parameters in `query` that have no effect on a route. Empty if there are none.
pub(crate) fn ignored_parameters(query: &str, route: &Row) -> String {
    let (mut notes, mut unknown) = (Vec::new(), 0);
    for (name, value) in RawQuery::new(query) {
        match route.query.iter().find(|field| field.name == name) {
            Some(&Field { kind: Kind::Integer(least), .. }) if notes.len() < PARAMETERS_MAX => {
                notes.extend(invalid_number(name, value, least));
            }
            None if !name.is_empty() && unknown < PARAMETERS_MAX => {
                unknown += 1;
                notes.extend(unknown_parameter(name, route));
            }
            _ => {}
        }
    }
    ignored_line(notes)
}

/// What to say about a parameter that is no whole number from `least` on. Listings then use their default.
fn invalid_number(name: &str, value: &str, least: i64) -> Option<String> {
    let is_valid = value.parse().is_ok_and(|number: i64| number >= least);
    (!is_valid).then(|| format!("{name}={} (not a whole number from {least} on)", printable(value)))
}

/// What to say about a parameter that a route does not have.
fn unknown_parameter(name: &str, route: &Row) -> Option<String> {
    if name == "kafka" {
        return Some("kafka (this route shows Kafka's records in their envelopes)".into());
    }
    if name == "frames" && route.name == Route::DurablePop.row().name {
        return Some("frames (pops are always answered in JSON)".into());
    }
    let misplaced = || names(route.body).contains(&name).then(|| format!("{name} (it belongs into the body)"));
    suggestion(name, route.query.iter().map(|field| field.name))
        .or_else(misplaced)
        .or_else(|| (route.method() != "GET").then(|| printable(name)))
}

/// The header line for the unknown members of a body that should have the members `known`. Those that look like one of
/// them, or like one of the objects in them, come first.
pub(crate) fn ignored_members(ignored: &[&str], known: &[Field]) -> String {
    let known = names(known);
    let (mut explained, mut others) = (Vec::new(), Vec::new());
    for name in ignored.iter().filter(|name| !name.is_empty()) {
        if *name == "headers" && known.contains(name) {
            explained.push("headers (it must be an object of strings, beside a message's payload)".into());
        } else if known.contains(name) {
            explained.push(format!("{name} (it has no effect in this place)"));
        } else if let Some(suggestion) = suggestion(name, known.iter().copied()) {
            explained.push(suggestion);
        } else {
            others.push(printable(name));
        }
    }
    ignored_line(explained.into_iter().chain(others))
}

/// The header line for a member or parameter whose value is unknown. `instead` says what is done.
pub(crate) fn ignored_value(name: &str, value: &str, instead: &str) -> String {
    format!("{HEADER}{name}={} ({instead})", printable(value))
}

/// The header line for a body that cannot be read, and is not refused for that. `instead` says what is done.
pub(crate) fn ignored_body(fault: &impl std::fmt::Display, instead: &str) -> String {
    let fault = fault.to_string().replace(|char: char| !(' '..='~').contains(&char), "?");
    format!("{HEADER}the body ({fault}; {instead})")
}

/// The header line with as many of the notes as fit. Empty if there are none.
pub(crate) fn ignored_line(notes: impl IntoIterator<Item = String>) -> String {
    let mut line = String::new();
    for note in notes {
        let separator = if line.is_empty() { HEADER } else { ", " };
        if line.len() + separator.len() + note.len() + MORE.len() > HEADER.len() + VALUE_BYTES_MAX {
            return line + MORE;
        }
        line.push_str(separator);
        line.push_str(&note);
    }
    line
}

/// The names of the fields, and of those in their objects.
fn names(fields: &[Field]) -> Vec<&'static str> {
    let mut all: Vec<_> = fields.iter().map(|field| field.name).collect();
    for field in fields {
        if let Kind::Object(members) | Kind::Objects(members) = field.kind {
            all.append(&mut names(members));
        }
    }
    all
}

/// A name that is unknown, but similar to one of `known`, together with that one.
fn suggestion(name: &str, known: impl Iterator<Item = &'static str>) -> Option<String> {
    if name.len() > NAME_BYTES_MAX {
        return None;
    }
    most_similar(name, known).map(|meant| format!("{} (did you mean {meant}?)", printable(name)))
}

/// The one of `known` that is most similar to a name, if one is similar enough to be what was meant. Case does not
/// matter.
pub fn most_similar<'k>(name: &str, known: impl Iterator<Item = &'k str>) -> Option<&'k str> {
    let name = name.to_ascii_lowercase();
    let has_similar_length = |known: &&str| {
        known.len().min(name.len()) as f64 >= known.len().max(name.len()) as f64 * (SIMILARITY_MIN - 0.1)
    };
    known
        .filter(has_similar_length)
        .map(|known| (strsim::normalized_damerau_levenshtein(&name, &known.to_ascii_lowercase()), known))
        .max_by(|one, other| one.0.total_cmp(&other.0))
        .filter(|(similarity, _)| *similarity >= SIMILARITY_MIN)
        .map(|(_, known)| known)
}

/// The beginning of a text with every character that is not part of a word replaced, as it is copied into a header.
fn printable(text: &str) -> String {
    let is_plain = |char: char| char.is_ascii_alphanumeric() || "_-.%".contains(char);
    text.chars().take(NAME_BYTES_MAX).map(|char| if is_plain(char) { char } else { '?' }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::fields::{DURABLE_ACKS, DURABLE_PUSH, FETCH};

    #[test]
    fn a_misspelled_parameter_is_named_with_the_one_that_was_meant() {
        for (query, expected) in [
            ("autoack=true", "autoack (did you mean autoAck?)"),
            ("queue=q&auto_ack=true&Batch=2", "auto_ack (did you mean autoAck?), Batch (did you mean batch?)"),
            ("consumergroup=g", "consumergroup (did you mean consumerGroup?)"),
            ("b\u{e4}tch=1", "b?tch (did you mean batch?)"),
        ] {
            let line = ignored_parameters(query, Route::Pop.row());
            assert!(line.starts_with("\r\nx-queen-ignored: ") && line.contains(expected), "{query}: {line:?}");
        }
    }

    #[test]
    fn known_parameters_and_those_of_others_are_not_named() {
        for query in ["", "&&", "queue=q&group=g&autoAck=true", "utm_source=x&frames=true&_=17", "=", "queue"] {
            assert_eq!(ignored_parameters(query, Route::Pop.row()), "", "{query}");
            assert_eq!(ignored_parameters(query, Route::Health.row()), "", "{query}");
        }
    }

    #[test]
    fn a_misspelled_member_is_named_with_the_one_that_was_meant() {
        for (name, known, expected) in [
            ("transaction_id", DURABLE_PUSH, "transaction_id (did you mean transactionId?)"),
            ("partiton", DURABLE_PUSH, "partiton (did you mean partition?)"),
            ("maxbytes", FETCH, "maxbytes (did you mean maxBytes?)"),
            ("leaseId\\n", DURABLE_ACKS, "leaseId?n (did you mean leaseId?)"),
        ] {
            assert_eq!(ignored_members(&[name], known), format!("{HEADER}{expected}"));
        }
    }

    #[test]
    fn a_misspelled_member_is_named_before_any_number_of_others() {
        let others: Vec<_> = (0..250).map(|index| format!("other{index}")).collect();
        let names: Vec<_> = others.iter().map(String::as_str).chain(["transaction_id"]).collect();
        let line = ignored_members(&names, DURABLE_PUSH);
        assert!(line.starts_with(&format!("{HEADER}transaction_id (did you mean transactionId?), other0, ")), "{line}");
        assert!(line.len() <= VALUE_BYTES_MAX + HEADER.len() && line.ends_with(MORE), "{line}");
    }

    #[test]
    fn the_header_is_bounded() {
        for many in ["subscriptionmode=all&", "batch=x&"] {
            let line = ignored_parameters(&many.repeat(1000), Route::DurablePop.row());
            assert!(line.len() <= VALUE_BYTES_MAX + HEADER.len() && line.ends_with(MORE), "{line}");
        }
        assert_eq!(ignored_parameters(&"t".repeat(10_000), Route::Pop.row()), "");
        assert!(ignored_value("status", &"\n".repeat(10_000), "").len() < VALUE_BYTES_MAX);
    }
}
