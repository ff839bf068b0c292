//! The largest inputs of the HTTP routes. They are made from `/openapi.json`, so a new route or member is covered.

use serde_json::Value;

use super::{Limited, at_once, noise};
use crate::common::{Response, request};

/// Stands for the value in a body that is about to be made large.
const HOLE: &str = "@";

/// Members that a body gets although they are optional: without them it would be refused early, or wait long.
const USUAL: [&str; 6] = ["queue", "payload", "timeout", "ttlSeconds", "entries", "offset"];

/// Room for a path and a query in a request's head.
const TARGET_BYTES: usize = 15_000;

/// An operation of the API.
pub struct Route {
    pub name: String,
    method: String,
    path: String,
    operation: Value,
}

/// A value in a body.
struct BodySlot {
    name: String,
    /// A valid body in which [`HOLE`] stands for the value.
    body: String,
    schema: Value,
}

pub fn routes(broker: &Limited) -> Vec<Route> {
    let api = broker.connect().get("/openapi.json").json();
    let mut routes = Vec::new();
    for (path, methods) in api["paths"].as_object().expect("paths") {
        for (method, operation) in methods.as_object().expect("methods") {
            let name = operation["operationId"].as_str().expect("a name").to_owned();
            routes.push(Route {
                name,
                method: method.to_uppercase(),
                path: path.clone(),
                operation: operation.clone(),
            });
        }
    }
    routes
}

/// A request whose body comes in chunks.
pub fn chunked(method: &str, target: &str, body: &[u8]) -> Vec<u8> {
    let mut bytes =
        format!("{method} {target} HTTP/1.1\r\nhost: broker\r\ntransfer-encoding: chunked\r\n\r\n").into_bytes();
    for chunk in body.chunks(50_000).chain([&[][..]]) {
        bytes.extend_from_slice(format!("{:x}\r\n", chunk.len()).as_bytes());
        bytes.extend_from_slice(chunk);
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}

/// The smallest useful value of a schema. The member `replaced` gets the given text instead of its own.
fn smallest(schema: &Value, replaced: Option<(&str, &str)>) -> String {
    match schema["type"].as_str() {
        Some("object") => {
            let is_required = |name: &str| schema["required"].as_array().is_some_and(|all| all.contains(&name.into()));
            let properties = schema["properties"].as_object().into_iter().flatten();
            let members = properties.filter_map(|(name, member)| match replaced {
                Some((replaced, text)) if replaced == name => Some(format!("\"{name}\":{text}")),
                _ if is_required(name) || USUAL.contains(&&**name) => {
                    Some(format!("\"{name}\":{}", smallest(member, None)))
                }
                _ => None,
            });
            format!("{{{}}}", members.collect::<Vec<_>>().join(","))
        }
        Some("array") => format!("[{}]", smallest(&schema["items"], None)),
        Some("string") => "\"q\"".to_owned(),
        Some("boolean") => "false".to_owned(),
        _ => schema["enum"].get(0).map_or_else(|| "1".to_owned(), Value::to_string),
    }
}

/// A value and all values in it.
fn places(place: BodySlot) -> Vec<BodySlot> {
    let inner = |name: &str, text: String, schema: &Value| {
        places(BodySlot {
            name: format!("{}{name}", place.name),
            body: place.body.replace(HOLE, &text),
            schema: schema.clone(),
        })
    };
    let mut all = place.schema.get("items").map_or_else(Vec::new, |items| inner("[]", format!("[{HOLE}]"), items));
    for (name, member) in place.schema["properties"].as_object().into_iter().flatten() {
        all.extend(inner(&format!(".{name}"), smallest(&place.schema, Some((name, HOLE))), member));
    }
    all.push(place);
    all
}

/// As many of `element` as fit into `bytes` with their commas.
fn repeated(element: &str, bytes: usize) -> String {
    format!("{element},").repeat(bytes / (element.len() + 1) - 1) + element
}

/// The number in an error about too many elements.
fn elements_max(answer: &Response) -> Option<usize> {
    let text = (answer.status >= 400).then(|| answer.text())?;
    let (_, rest) = text.split_once("has more than ").or_else(|| text.split_once("operations, and may have "))?;
    rest.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
}

impl Route {
    fn target(&self, segment: &str, query: &str) -> String {
        let segments = self.path.split('/').map(|part| if part.starts_with('{') { segment } else { part });
        format!("{}?{query}", segments.collect::<Vec<_>>().join("/"))
    }

    /// The query that the route needs, and `more`.
    fn query(&self, more: &str) -> String {
        let needed = self.parameters().filter(|(name, _)| USUAL.contains(name) && !more.starts_with(name));
        let value = |schema| smallest(schema, None).replace('"', "");
        needed.map(|(name, schema)| format!("{name}={}&", value(schema))).collect::<String>() + more
    }

    fn parameters(&self) -> impl Iterator<Item = (&str, &Value)> {
        let all = self.operation["parameters"].as_array().expect("parameters").iter();
        all.filter(|parameter| parameter["in"] == "query")
            .map(|parameter| (parameter["name"].as_str().expect("a name"), &parameter["schema"]))
    }

    /// Sends the largest inputs in every shape that `wants`, and returns how many shapes these were.
    pub fn try_largest(&self, broker: &Limited, wants: &dyn Fn(&str) -> bool) -> usize {
        let (body_bytes, target) = (broker.setting("QUEEN_MAX_BODY_BYTES"), self.target("q", &self.query("")));
        let with_body = |body: &str| request(&self.method, &target, &[], body.as_bytes());
        let mut tried = 0;
        let mut attempt = |shape: &str, make: &dyn Fn() -> Vec<u8>| {
            let name = format!("{} {shape}", self.name);
            tried += usize::from(wants(&name));
            if wants(&name) { send_at_once(broker, &name, &make()) } else { Vec::new() }
        };
        let schema = &self.operation["requestBody"]["content"]["application/json"]["schema"];
        let padded = |bytes| {
            let body = smallest(schema, None);
            " ".repeat(bytes - body.len()) + &body
        };
        attempt("padded", &|| with_body(&padded(body_bytes)));
        attempt("too large", &|| with_body(&padded(body_bytes + 1)));
        let with_target = |target: String| request(&self.method, &target, &[], b"");
        attempt("long path", &|| with_target(self.target(&noise(TARGET_BYTES / 3), &self.query(""))));
        for (name, schema) in self.parameters().filter(|(name, _)| *name != "timeout") {
            let value = if schema["type"] == "integer" { i32::MAX.to_string() } else { noise(TARGET_BYTES) };
            attempt(&format!("?{name}"), &|| with_target(self.target("q", &self.query(&format!("{name}={value}")))));
        }
        if schema.is_null() {
            return tried;
        }
        attempt("chunked", &|| chunked(&self.method, &target, padded(body_bytes).as_bytes()));
        for BodySlot { name, body, schema } in
            places(BodySlot { name: "body".into(), body: HOLE.into(), schema: schema.clone() })
        {
            // Some bytes are left for what stands around the large part.
            let room = body_bytes - body.len() - 200;
            let mut attempt = |shape: &str, value: &dyn Fn() -> String| {
                attempt(&format!("{name} {shape}"), &|| with_body(&body.replace(HOLE, &value())))
            };
            match schema["type"].as_str() {
                Some("string") => {
                    attempt("long", &|| format!("\"{}\"", noise(room)));
                    attempt("escaped", &|| format!("\"{}\"", "\\u0000".repeat(room / 6)));
                }
                Some("object") => {
                    let known = smallest(&schema, None);
                    let and =
                        |unknown: String| format!("{{{unknown}{}{}", if known == "{}" { "" } else { "," }, &known[1..]);
                    attempt("long unknown name", &|| and(format!("\"{}\":1", noise(room))));
                    attempt("many unknown members", &|| and(repeated("\"x\":1", room)));
                }
                Some("array") => {
                    let (items, element) = (&schema["items"], smallest(&schema["items"], None));
                    attempt("many empty", &|| format!("[{}]", repeated("{}", room)));
                    let answers = attempt("many", &|| format!("[{}]", repeated(&element, room)));
                    let Some(count) = answers.iter().find_map(elements_max) else { continue };
                    let list = |element: &str| format!("[{}]", vec![element; count].join(","));
                    attempt("many, as allowed", &|| list(&element));
                    let item = BodySlot { name: String::new(), body: HOLE.into(), schema: items.clone() };
                    for BodySlot { name, body, schema } in places(item) {
                        let room = (room / count).saturating_sub(body.len() + 3);
                        if schema["type"] == "string" || schema.get("type").or(schema.get("enum")).is_none() {
                            let element = body.replace(HOLE, &format!("\"{}\"", noise(room)));
                            attempt(&format!("many, as allowed, with long {name}"), &|| list(&element));
                        } else if schema["type"] == "array" {
                            let inner = repeated(&smallest(&schema["items"], None), room);
                            let element = body.replace(HOLE, &format!("[{inner}]"));
                            attempt(&format!("many, as allowed, with many {name}"), &|| list(&element));
                        }
                    }
                }
                None if schema.get("enum").is_none() => {
                    attempt("long", &|| format!("\"{}\"", noise(room)));
                    attempt("many", &|| format!("[{}]", repeated("{\"t\":1}", room)));
                    attempt("deep", &|| "[".repeat(room / 2) + &"]".repeat(room / 2));
                }
                _ => drop(attempt("long number", &|| "9".repeat(room))),
            }
        }
        tried
    }
}

/// Whether an error names the limit that is in the way. On a busy machine that may be the time that the store has.
pub fn names_limit(answer: &Response) -> bool {
    ["QUEEN_", "maxBytes", "may have", "no answer in time"].iter().any(|limit| answer.text().contains(limit))
}

/// Sends a request from all clients at once, and checks that each is served or told which limit is in the way.
pub fn send_at_once(broker: &Limited, name: &str, whole: &[u8]) -> Vec<Response> {
    println!("{name}, with {} MiB mapped", broker.mapped_mib());
    let answers = at_once(|_| {
        let mut client = broker.client();
        // A request may be refused before its end.
        let _sent = client.try_send(whole);
        client.try_response().unwrap_or_else(|error| panic!("{name}: {error}"))
    });
    for answer in answers.iter().filter(|answer| answer.status == 413 || answer.status >= 500) {
        // Nobody replies to a request.
        assert!(answer.status == 504 || names_limit(answer), "{name}: {} {}", answer.status, answer.text());
    }
    let has_no_room = |answer: &Response| answer.status == 503 && answer.text().contains("BUFFERED_BYTES");
    assert!(!answers.iter().all(has_no_room), "{name}: all clients were refused");
    // The request may have been one that switches queues off.
    assert_eq!(broker.client().post("/api/v1/system/ephemeral", r#"{"enabled":true}"#).status, 200);
    answers
}
