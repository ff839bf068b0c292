//! The reference of the HTTP API, made from the tables of routes, answers and error codes: as OpenAPI 3.1 for programs,
//! and as Markdown for `docs/reference`.

use std::{collections::BTreeMap, fmt::Write as _, sync::LazyLock};

use queen_auth::Access;
use queen_wire::json::write::{Value, element, member};

use super::{
    answers::{self, Body, render, shape},
    fields::{Field, Kind},
    routes::{self, Route, Row, Surface},
};
use crate::shard::error::Code;

/// `/openapi.json`.
pub(crate) static OPENAPI: LazyLock<Vec<u8>> = LazyLock::new(openapi);

/// The statuses of errors that a route of this part of the API may return. All others are covered by `default`.
fn error_statuses(surface: Surface) -> &'static [u16] {
    match surface {
        Surface::Ephemeral => &[400, 401, 403, 404, 409, 413, 429, 503, 504],
        Surface::Durable => &[400, 401, 403, 404, 412, 413, 429, 503],
        Surface::System => &[400, 401, 403, 404, 409, 412, 413, 503],
        Surface::Node => &[400, 401, 403, 503],
    }
}

/// What clients have to expect of later releases.
const LATER_RELEASES: &str = "Later releases may add members to any answer, and words to any list of words.";

fn summary(row: &Row) -> String {
    row.summary.concat().trim().to_owned()
}

/// Every path with its routes.
fn routes_by_path() -> BTreeMap<&'static str, Vec<Route>> {
    let mut paths = BTreeMap::<_, Vec<_>>::new();
    for (path, route) in routes::paths() {
        paths.entry(path).or_default().push(route);
    }
    paths
}

fn openapi() -> Vec<u8> {
    let mut out = Vec::with_capacity(384 * 1024);
    Value::new(&mut out).object(|out| {
        member(out, "openapi").plain("3.1.0");
        member(out, "info").object(|out| {
            member(out, "title").plain("Queen, thread-per-core");
            member(out, "version").plain(env!("CARGO_PKG_VERSION"));
            member(out, "description").plain(LATER_RELEASES);
            member(out, "license").object(|out| {
                member(out, "name").plain("Apache-2.0");
                member(out, "identifier").plain("Apache-2.0");
            });
        });
        // Whether tokens are needed is a setting of the broker.
        member(out, "security").json(br#"[{},{"token":[]}]"#);
        member(out, "paths").object(|out| {
            for (path, routes) in routes_by_path() {
                let template: Vec<_> = path
                    .split('/')
                    .map(|segment| variable(segment).map_or_else(|| segment.to_owned(), |name| format!("{{{name}}}")))
                    .collect();
                member(out, &template.join("/")).object(|out| {
                    for route in routes {
                        member(out, &route.row().method().to_lowercase())
                            .object(|out| append_operation(out, route, path));
                    }
                });
            }
        });
        member(out, "components").object(|out| {
            member(out, "securitySchemes").json(br#"{"token":{"type":"http","scheme":"bearer","bearerFormat":"JWT"}}"#);
            member(out, "schemas").object(render::append_components);
        });
    });
    out
}

/// The name of a variable segment.
fn variable(segment: &str) -> Option<&str> {
    segment.strip_prefix([':', '*'])
}

fn append_operation(out: &mut Vec<u8>, route: Route, path: &str) {
    let row = route.row();
    let index = row.paths.iter().position(|own| *own == path).unwrap_or_default();
    let suffix = if index == 0 { String::new() } else { format!("_{}", index + 1) };
    member(out, "operationId").plain(format!("{}{suffix}", row.name));
    member(out, "summary").text(&summary(row));
    member(out, "parameters").elements(|out| {
        for name in path.split('/').filter_map(variable) {
            element(out).object(|out| {
                member(out, "name").plain(name);
                member(out, "in").plain("path");
                member(out, "required").boolean(true);
                member(out, "schema").json(br#"{"type":"string","minLength":1}"#);
            });
        }
        for field in row.query {
            element(out).object(|out| {
                member(out, "name").plain(field.name);
                member(out, "in").plain("query");
                member(out, "required").boolean(field.is_required);
                member(out, "description").text(field.meaning);
                member(out, "schema").object(|out| append_type(out, field.kind));
            });
        }
    });
    if !row.body.is_empty() {
        member(out, "requestBody").object(|out| {
            member(out, "required").boolean(true);
            member(out, "content").object(|out| {
                member(out, "application/json").object(|out| {
                    member(out, "schema").object(|out| append_type(out, Kind::Object(row.body)));
                });
            });
        });
    }
    member(out, "responses").object(|out| append_responses(out, route));
}

fn append_responses(out: &mut Vec<u8>, route: Route) {
    let row = route.row();
    for &(status, example) in row.answers {
        member(out, &status.to_string()).object(|out| match answers::success(route).filter(|_| status != 204) {
            None => member(out, "description").plain("Nothing to return."),
            Some(Body::Json(kind)) => append_json(out, "Success.", kind, example),
            Some(Body::Text(types)) => {
                member(out, "description").plain("Success.");
                member(out, "content").object(|out| {
                    types.iter().for_each(|name| member(out, name).json(br#"{"schema":{"type":"string"}}"#));
                });
            }
        });
    }
    if answers::has_etag(route) {
        member(out, "304").json(br#"{"description":"`If-None-Match` has its `etag`."}"#);
    }
    for status in error_statuses(row.surface) {
        let own = answers::own_errors(route).filter(|(statuses, _)| statuses.contains(status));
        let kind = own.map_or(&answers::ERROR, |(_, kind)| kind);
        member(out, &status.to_string()).object(|out| append_json(out, "An error.", kind, ""));
    }
    member(out, "default").object(|out| append_json(out, "An error.", &answers::ERROR, ""));
}

/// Appends the members of a response with a JSON body. `example` may be empty.
fn append_json(out: &mut Vec<u8>, description: &str, kind: &shape::Kind, example: &str) {
    member(out, "description").plain(description);
    member(out, "content").object(|out| {
        member(out, "application/json").object(|out| {
            member(out, "schema").object(|out| render::append_schema(out, kind));
            if !example.is_empty() {
                member(out, "example").json(example.as_bytes());
            }
        });
    });
}

/// Appends the members of a JSON Schema.
fn append_type(out: &mut Vec<u8>, kind: Kind) {
    match kind {
        Kind::Any => {}
        Kind::Text => member(out, "type").plain("string"),
        Kind::Boolean => member(out, "type").plain("boolean"),
        Kind::Number => member(out, "type").plain("number"),
        Kind::Integer(min) => {
            member(out, "type").plain("integer");
            member(out, "minimum").signed(min);
        }
        Kind::Word(words) => member(out, "enum").array(words, |word, value| value.plain(word)),
        Kind::Object(members) => {
            member(out, "type").plain("object");
            let required = members.iter().filter(|field| field.is_required);
            member(out, "required").array(required, |field, value| value.plain(field.name));
            member(out, "properties").object(|out| {
                for field in members {
                    member(out, field.name).object(|out| {
                        member(out, "description").text(field.meaning);
                        append_type(out, field.kind);
                    });
                }
            });
        }
        Kind::Objects(members) => {
            member(out, "type").plain("array");
            member(out, "items").object(|out| append_type(out, Kind::Object(members)));
        }
        Kind::Texts => {
            member(out, "type").plain("array");
            member(out, "items").object(|out| append_type(out, Kind::Text));
        }
    }
}

/// The reference of all routes as Markdown.
#[must_use]
pub fn routes_markdown() -> String {
    let mut text = String::from(
        "# HTTP routes\n\n\
         Bodies and answers are JSON. An error has a status, and a body with `error` for people and `code` for programs: \
         [errors](errors.md). The same as OpenAPI 3.1: `curl localhost:6632/openapi.json`.\n\n\
         Roles count only if [tokens](../operate/access.md) are required. The paths in `JWT_SKIP_PATHS` need no token.\n",
    );
    let parts = [
        (Surface::Ephemeral, "Ephemeral queues"),
        (Surface::Durable, "Durable queues"),
        (Surface::System, "Callers, switches and grants"),
        (Surface::Node, "The broker itself"),
    ];
    for (surface, title) in parts {
        let _ = write!(text, "\n## {title}\n");
        for route in Route::ALL.iter().filter(|route| route.row().surface == surface && !route.row().paths.is_empty()) {
            append_route(&mut text, *route);
        }
    }
    let _ = write!(
        text,
        "\n## Objects in answers\n\n\
         A member is always there unless it is optional. A time is a string as in RFC 3339, and a map is an object with any \
         names. {LATER_RELEASES}\n"
    );
    render::append_tables(&mut text);
    text
}

fn append_route(text: &mut String, route: Route) {
    let row = route.row();
    let _ = write!(text, "\n### {} {}\n\n{} ", row.method(), row.paths[0], summary(row));
    for path in &row.paths[1..] {
        let _ = write!(text, "Also `{path}`. ");
    }
    let role = match row.access {
        Access::Open if matches!(row.paths[0], "/livez" | "/readyz" | "/page/:file") => "none, and no token is needed",
        Access::Open => "any token, if tokens are required",
        Access::Read => "`read-only`, `read-write` or `admin`",
        Access::Push => "`write-only`, `read-write` or `admin`",
        Access::ReadWrite => "`read-write` or `admin`",
        Access::Admin => "`admin`",
    };
    let _ = writeln!(text, "Role: {role}.");
    for (title, fields) in [("Query parameter", row.query), ("Body", row.body)] {
        if !fields.is_empty() {
            let _ = write!(text, "\n| {title} | type | meaning |\n|---|---|---|\n");
            append_fields(text, "", fields);
        }
    }
    append_answers(text, route);
}

fn append_answers(text: &mut String, route: Route) {
    for &(status, example) in route.row().answers {
        let body = match answers::success(route).filter(|_| status != 204) {
            None => String::new(),
            Some(Body::Json(kind)) => format!(", {}", render::in_words(kind)),
            Some(Body::Text(types)) => format!(", `{}`", types.join("` or `")),
        };
        let _ = match example {
            "" => write!(text, "\nAnswer: {status}{body}.\n"),
            example => write!(text, "\nAnswer: {status}{body}, such as\n\n```json\n{example}\n```\n"),
        };
    }
    if let Some((statuses, kind)) = answers::own_errors(route) {
        let statuses: Vec<_> = statuses.iter().map(u16::to_string).collect();
        let _ = write!(text, "\nWith {}: {}.\n", statuses.join(", "), render::in_words(kind));
    }
}

/// Appends a row for each field, and those of the objects in it. `parent` is the path to them.
fn append_fields(text: &mut String, parent: &str, fields: &[Field]) {
    for field in fields {
        let path = format!("{parent}{}", field.name);
        let words: String;
        let (kind, members, below) = match field.kind {
            Kind::Any => ("any", &[][..], ""),
            Kind::Text => ("string", &[][..], ""),
            Kind::Boolean => ("boolean", &[][..], ""),
            Kind::Integer(_) => ("integer", &[][..], ""),
            Kind::Number => ("number", &[][..], ""),
            Kind::Word(all) => {
                words = format!("`{}`", all.join("`, `"));
                (&*words, &[][..], "")
            }
            Kind::Object(members) => ("object", members, "."),
            Kind::Objects(members) => ("array of objects", members, "[]."),
            Kind::Texts => ("array of strings", &[][..], ""),
        };
        let required = if field.is_required { ", required" } else { "" };
        let _ = writeln!(text, "| `{path}` | {kind}{required} | {} |", field.meaning);
        append_fields(text, &format!("{path}{below}"), members);
    }
}

/// The reference of all error codes as Markdown.
#[must_use]
pub fn errors_markdown() -> String {
    let mut text = String::from(
        "# Errors\n\n\
         Every error has a body such as `{\"error\":\"Not Found\",\"code\":\"no_such_route\"}`. `error` is for people and \
         may change; `code` is for programs and stays. A few errors have a `hint` at what was probably meant. Where a retry can help, the answer says after how many seconds in \
         `Retry-After`.\n\n\
         | status | code | meaning | retry after |\n|---|---|---|---|\n",
    );
    let mut codes: Vec<_> = Code::all().collect();
    codes.sort_by_key(|code| code.status());
    for code in codes {
        let retry = code.retry_after_s().map_or_else(String::new, |seconds| format!("{seconds} s"));
        let _ = writeln!(text, "| {} | `{}` | {} | {retry} |", code.status(), code.word(), code.meaning());
    }
    text.push_str(
        "\nA request that cannot be read gets one of these, and the connection closes: 400 `bad_request`, 408 \
         `request_timeout`, 413 `payload_too_large`, 417 `expectation_failed`, 431 `head_too_large`, 505 `http_version`.\n",
    );
    text
}
