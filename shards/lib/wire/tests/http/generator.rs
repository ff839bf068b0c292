//! Generates byte sequences that are almost requests, from a seed.

use queen_testing::Random;

const METHODS: &[&str] = &["GET", "POST", "PUT", "DELETE", "HEAD", "OPTIONS", "PATCH", "BREW", "G(T", ""];
const TARGETS: &[&str] = &[
    "/",
    "/api/v1/ephemeral/push",
    "/a?b=c",
    "/a%20b?x=%",
    "*",
    "http://h/abs?q",
    "http://h",
    "/é",
    "//a",
    "/a?b?c",
    "x",
    "/a#b",
    "",
];
const VERSIONS: &[&str] =
    &["HTTP/1.1", "HTTP/1.1", "HTTP/1.1", "HTTP/1.1", "HTTP/1.0", "HTTP/2.0", "HTTP/1.2", "HTP/1.1"];
const LINES: &[&str] = &[
    "accept: */*",
    "User-Agent: x",
    "connection: close",
    "Connection: keep-alive",
    "x-queen-tenant: t",
    "x: \t y \t",
    "x:",
    "host: again",
    "content-length: 0",
    "transfer-encoding: gzip",
    "expect: 100-continue",
    "expect: tea",
    " folded: yes",
    "na me: x",
    "x : y",
    ": none",
    "no colon",
    "x: a\rb",
    "x: \u{7f}",
    "x: é",
    "authorization: Basic x",
];
const ENDS: &[&str] = &["\n", "\r", "\r\n\r\n", " \r\n", ""];

/// Ascending offsets up to `length` at which to split a connection's bytes.
pub fn cuts(random: &mut Random, length: usize) -> Vec<usize> {
    let mut cuts: Vec<_> = (0..random.below(8)).map(|_| random.below(length + 1)).collect();
    cuts.sort_unstable();
    cuts
}

/// A line end: almost always the right one.
fn end(random: &mut Random) -> &'static str {
    if random.one_in(60) { random.pick(ENDS) } else { "\r\n" }
}

/// A request that is valid in most parts and invalid in a few.
pub fn request(random: &mut Random) -> Vec<u8> {
    let mut text = String::new();
    for (common, rare, rarity, separator) in
        [("POST", METHODS, 4, " "), ("/path", TARGETS, 3, " "), ("HTTP/1.1", VERSIONS, 4, "")]
    {
        text += if random.one_in(rarity) { random.pick(rare) } else { common };
        text += separator;
    }
    text += end(random);
    if !random.one_in(30) {
        text += "Host: h";
        text += end(random);
    }
    for _ in 0..random.below(4) {
        // Most lines are from the beginning of the list, where they are harmless.
        let among = if random.one_in(5) { LINES.len() } else { 7 };
        text += LINES[random.below(among)];
        text += end(random);
    }
    let body: String = "0123456789abcdef".chars().cycle().take(random.below(40)).collect();
    match random.below(8) {
        0 => {
            text += end(random);
        }
        1..=3 => chunked(random, &mut text, &body),
        _ => {
            let length = if random.one_in(20) { body.len() + 1 } else { body.len() };
            text += &format!("content-length: {length}{}", end(random));
            text += end(random);
            text += &body;
        }
    }
    let mut bytes = text.into_bytes();
    if random.one_in(6) {
        mutate(random, &mut bytes);
    }
    bytes
}

fn chunked(random: &mut Random, text: &mut String, body: &str) {
    *text += "Transfer-Encoding: chunked";
    *text += end(random);
    *text += end(random);
    let mut rest = body;
    while !rest.is_empty() {
        let (chunk, tail) = rest.split_at(1 + random.below(rest.len()));
        rest = tail;
        let extension = if random.one_in(6) { random.pick(&[";a", ";a=b", " ;a", " ", ";\u{1}", "x"]) } else { "" };
        *text += &format!("{:x}{extension}{}{chunk}{}", chunk.len(), end(random), end(random));
    }
    *text += "0";
    *text += end(random);
    if random.one_in(4) {
        *text += random.pick(&["t: 1", "t:", "t", " t: 1", "t: \u{1}"]);
        *text += end(random);
    }
    *text += end(random);
}

/// Changes, removes or duplicates a few bytes, or cuts the end off.
pub fn mutate(random: &mut Random, bytes: &mut Vec<u8>) {
    for _ in 0..=random.below(3) {
        if bytes.is_empty() {
            return;
        }
        let at = random.below(bytes.len());
        match random.below(4) {
            0 => bytes[at] = random.next_u64() as u8,
            1 => drop(bytes.remove(at)),
            2 => bytes.insert(at, bytes[at]),
            _ => bytes.truncate(at),
        }
    }
}
