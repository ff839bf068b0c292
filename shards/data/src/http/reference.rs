//! The reference of the HTTP API, made from the tables of routes, answers and error codes: as OpenAPI 3.1 for programs,
//! and as Markdown for `docs/reference`.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
    sync::LazyLock,
};

use queen_auth::Access;
use queen_wire::json::write::{Value, element, member};

use super::{
    answers::{Body, errors::ERROR, render, shape},
    fields::{Field, Kind},
    routes::{self, Audit, Quota, Route, Row, Surface, Tag},
};
use crate::shard::error::Code;

/// `/openapi.json`.
pub(crate) static OPENAPI: LazyLock<Vec<u8>> = LazyLock::new(openapi);

/// The statuses of errors that a route of this part of the API may return. All others are covered by `default`.
fn error_statuses(surface: Surface) -> &'static [u16] {
    match surface {
        Surface::Ephemeral => &[400, 401, 403, 404, 409, 413, 429, 503, 504],
        Surface::Durable => &[400, 401, 403, 404, 412, 413, 429, 503],
        Surface::Users => &[400, 401, 403, 404, 409, 412, 413, 429, 503],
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

/// The bodies of all answers and errors.
fn json_bodies() -> impl Iterator<Item = &'static shape::Kind> {
    let rows = Route::ALL.iter().map(|route| route.row());
    let answers = rows.clone().filter_map(|row| if let Body::Json(kind) = row.answer { Some(kind) } else { None });
    answers.chain(rows.filter_map(|row| Some(row.own_errors?.1))).chain([&ERROR])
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
            member(out, "schemas").object(|out| render::append_components(out, json_bodies()));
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
    if let Some(needs) = row.rights_in_words() {
        member(out, "x-queen-rights").text(&needs);
    }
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
    for &(status, example) in row.examples {
        member(out, &status.to_string()).object(|out| match row.answer {
            _ if status == 204 => member(out, "description").plain("Nothing to return."),
            Body::Json(kind) => append_json(out, "Success.", kind, example),
            Body::Text(types) => {
                member(out, "description").plain("Success.");
                member(out, "content").object(|out| {
                    types.iter().for_each(|name| member(out, name).json(br#"{"schema":{"type":"string"}}"#));
                });
            }
        });
    }
    if route.has(Tag::Etag) {
        member(out, "304").json(br#"{"description":"`If-None-Match` has its `etag`."}"#);
    }
    let own_statuses = row.own_errors.into_iter().flat_map(|(statuses, _)| statuses);
    for status in error_statuses(row.surface).iter().chain(own_statuses).collect::<BTreeSet<_>>() {
        let own = row.own_errors.filter(|(statuses, _)| statuses.contains(status));
        let kind = own.map_or(&ERROR, |(_, kind)| kind);
        member(out, &status.to_string()).object(|out| append_json(out, "An error.", kind, ""));
    }
    member(out, "default").object(|out| append_json(out, "An error.", &ERROR, ""));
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
        Kind::Integers => {
            member(out, "type").plain("array");
            member(out, "items").object(|out| append_type(out, Kind::Integer(0)));
        }
        Kind::Texts => {
            member(out, "type").plain("array");
            member(out, "items").object(|out| append_type(out, Kind::Text));
        }
    }
}

/// The routes that share a page of `docs/reference/http`.
struct Family {
    file: &'static str,
    title: &'static str,
    /// The page that explains the subject, from `docs` on.
    guide: &'static str,
    /// How its paths begin. A route belongs to the family with the longest match.
    prefixes: &'static [&'static str],
}

/// Shared fields are written out on the first page that has them, so transactions come after their parts.
const FAMILIES: &[Family] = &[
    Family {
        file: "ephemeral.md",
        title: "Ephemeral queues",
        guide: "guide/ephemeral.md",
        prefixes: &["/api/v1/ephemeral/"],
    },
    Family {
        file: "durable.md",
        title: "Durable push, pop and ack",
        guide: "guide/durable.md",
        prefixes: &["/api/v1/push", "/api/v1/pop", "/api/v1/ack", "/api/v1/lease/"],
    },
    Family {
        file: "queues.md",
        title: "Durable queues and their options",
        guide: "guide/queue-options.md",
        prefixes: &["/api/v1/configure", "/api/v1/resources/"],
    },
    Family {
        file: "groups.md",
        title: "Consumer groups",
        guide: "guide/consumer-groups.md",
        prefixes: &["/api/v1/consumer-groups"],
    },
    Family {
        file: "fetch.md",
        title: "Reading by offset",
        guide: "guide/consumer-groups.md",
        prefixes: &["/api/v1/fetch", "/api/v1/partitions/"],
    },
    Family {
        file: "messages.md",
        title: "Messages, dead letters and traces",
        guide: "guide/retries.md",
        prefixes: &["/api/v1/messages", "/api/v1/dlq", "/api/v1/traces"],
    },
    Family { file: "keys.md", title: "Keys", guide: "guide/keys.md", prefixes: &["/api/v1/kv"] },
    Family { file: "locks.md", title: "Locks and semaphores", guide: "guide/locks.md", prefixes: &["/api/v1/locks"] },
    Family { file: "timers.md", title: "Timers", guide: "guide/timers.md", prefixes: &["/api/v1/timers"] },
    Family {
        file: "transactions.md",
        title: "Transactions",
        guide: "guide/keys.md",
        prefixes: &["/api/v1/transaction"],
    },
    Family { file: "streams.md", title: "Streams", guide: "guide/streams.md", prefixes: &["/streams/"] },
    Family {
        file: "status.md",
        title: "Status and analytics",
        guide: "operate/monitor.md",
        prefixes: &["/api/v1/status", "/api/v1/stats/", "/api/v1/analytics/"],
    },
    Family {
        file: "users.md",
        title: "Users, rules and client quotas",
        guide: "operate/users.md",
        prefixes: &["/api/v1/access/"],
    },
    Family {
        file: "system.md",
        title: "Identity, quotas, maintenance and store features",
        guide: "operate/access.md",
        prefixes: &["/auth/", "/api/v1/system/"],
    },
    Family {
        file: "broker.md",
        title: "Health, metrics and the dashboard",
        guide: "operate/monitor.md",
        prefixes: &["/"],
    },
];

/// Longer examples are left to OpenAPI.
const EXAMPLE_BYTES_MAX: usize = 350;

/// From this many fields in a row that an earlier route has too, a page links to that route instead of repeating them.
const SHARED_FIELDS_MIN: usize = 4;

/// The family of a route. `None` if it has no path of its own.
fn family_of(route: Route) -> Option<&'static Family> {
    let path = route.row().paths.first()?;
    FAMILIES.iter().max_by_key(|family| {
        family.prefixes.iter().copied().filter(|&prefix| path.starts_with(prefix)).map(str::len).max()
    })
}

/// The pages of `docs/reference/http`, each with the name of its file: `README.md`, and one for each family of routes.
#[must_use]
pub fn route_pages() -> Vec<(&'static str, String)> {
    let mut pages = vec![("README.md", index_page())];
    let mut tables = Vec::new();
    for family in FAMILIES {
        let mut text = format!(
            "# {}\n\nSee also [what all routes share](README.md), and [the manual](../../{}) on this subject.\n",
            family.title, family.guide
        );
        for &route in Route::ALL {
            if family_of(route).is_some_and(|own| own.file == family.file) {
                RouteWriter { text: &mut text, tables: &mut tables, file: family.file, route }.append_route();
            }
        }
        pages.push((family.file, text));
    }
    pages
}

fn index_page() -> String {
    let mut text = String::from(
        "# HTTP routes\n\n\
         These pages list every route with its parameters, the status of a success and, if it is short, an example of the \
         response. The schema of every response is in the OpenAPI 3.1 document: `curl localhost:6632/openapi.json`.\n\n\
         | routes | paths begin with |\n|---|---|\n",
    );
    for family in FAMILIES {
        let _ = writeln!(text, "| [{}]({}) | `{}` |", family.title, family.file, family.prefixes.join("`, `"));
    }
    text.push_str(
        "\n## What all routes share\n\n\
         - Requests and responses are JSON, unless a route names another media type. Durable pushes and transactions \
         also take [binary bodies](../../guide/clients.md#binary-bodies). Later releases may add members to any \
         response, and values to any enumeration.\n\
         - In a path, `:name` is one percent-encoded segment, and `*name` is the rest of the path with its slashes. A \
         trailing slash makes another path.\n\
         - A GET route also accepts HEAD, except for the pops.\n\
         - The response header `x-queen-ignored` names unknown members and parameters, and queue options that have no \
         effect. On a GET, it names an unknown parameter only if that looks like a misspelling. Some routes, such as \
         those for users and quotas, refuse unknown members with 400.\n\
         - An error has `code` for programs, and `error` or `detail` for people. [Errors](../errors.md) lists the codes and \
         their statuses.\n\
         - Roles apply only if [tokens](../../operate/access.md) or users are turned on. \
         The paths in `JWT_SKIP_PATHS` need no token. With tenants, `/api/v1/system/` and `/internal/` are for \
         [operators](../../operate/access.md#roles).\n\
         - With [users](../../operate/users.md), rules can give the rights of a route in place of its role. A rule that \
         denies one of them wins over the role, except for operators.\n",
    );
    text
}

/// A list of fields that has been written, and where.
struct Table {
    fields: &'static [Field],
    file: &'static str,
    route: Route,
}

/// Writes the section of one route.
struct RouteWriter<'a> {
    text: &'a mut String,
    /// Those of all pages so far.
    tables: &'a mut Vec<Table>,
    file: &'static str,
    route: Route,
}

impl RouteWriter<'_> {
    fn append_route(&mut self) {
        let row = self.route.row();
        let _ = write!(self.text, "\n## {}\n\n{} ", heading(self.route), summary(row));
        for path in &row.paths[1..] {
            let _ = write!(self.text, "Also `{path}`. ");
        }
        let role = match row.access {
            Access::Open if self.route.has(Tag::NoToken) => "none, and no token is needed",
            Access::Open => "any token, if tokens are required",
            Access::Read if self.route.access(true) == Access::Admin => {
                "`read-only`, `read-write` or `admin`; with tenants only operators"
            }
            Access::Read => "`read-only`, `read-write` or `admin`",
            Access::Push => "`write-only`, `read-write` or `admin`",
            Access::ReadWrite => "`read-write` or `admin`",
            Access::Admin => "`admin`",
        };
        let rights = row.rights_in_words().map(|needs| format!(" Rights: {needs}.")).unwrap_or_default();
        let quota = match row.quota {
            Quota::No => "",
            Quota::Produce => " Client quota: producer.",
            Quota::Consume => " Client quota: consumer.",
            Quota::Both => " Client quotas: producer and consumer.",
        };
        let audit = match row.audit {
            Audit::No => "",
            Audit::LockBreaks => " Audited if it breaks a lock.",
            Audit::Line | Audit::WholeBody | Audit::User => " Audited.",
        };
        let _ = writeln!(self.text, "Role: {role}.{rights}{quota}{audit}");
        for (title, fields) in [("Query parameter", row.query), ("Body", row.body)] {
            if !fields.is_empty() {
                let _ = write!(self.text, "\n| {title} | type | meaning |\n|---|---|---|\n");
                self.append_fields("", fields);
            }
        }
        for &(status, example) in row.examples {
            let _ = write!(self.text, "\nResponse: {status}");
            let _ = match row.answer {
                Body::Text(types) => writeln!(self.text, ", `{}`.", types.join("` or `")),
                _ if example.is_empty() || example.len() > EXAMPLE_BYTES_MAX => writeln!(self.text, "."),
                _ => writeln!(self.text, ", such as\n\n```json\n{example}\n```"),
            };
        }
    }

    /// Appends a row for each field, and those of the objects in it. `parent` is the path to them.
    fn append_fields(&mut self, parent: &str, fields: &'static [Field]) {
        let mut rest = fields;
        while let Some(field) = rest.first() {
            if let Some((count, place)) = self.written_before(rest) {
                let paths: Vec<_> = rest[..count].iter().map(|shared| format!("`{parent}{}`", shared.name)).collect();
                let _ = writeln!(self.text, "| {} | | As {place}. |", paths.join(", "));
                rest = &rest[count..];
            } else {
                self.append_field(parent, field);
                rest = &rest[1..];
            }
        }
        self.tables.push(Table { fields, file: self.file, route: self.route });
    }

    fn append_field(&mut self, parent: &str, field: &Field) {
        let path = format!("{parent}{}", field.name);
        let words: String;
        let kind = match field.kind {
            Kind::Any => "any",
            Kind::Text => "string",
            Kind::Boolean => "boolean",
            Kind::Integer(_) => "integer",
            Kind::Number => "number",
            Kind::Word(all) => {
                words = format!("`{}`", all.join("`, `"));
                words.as_str()
            }
            Kind::Object(_) => "object",
            Kind::Objects(_) => "array of objects",
            Kind::Texts => "array of strings",
            Kind::Integers => "array of integers",
        };
        let required = if field.is_required { ", required" } else { "" };
        let _ = writeln!(self.text, "| `{path}` | {kind}{required} | {} |", field.meaning);
        match field.kind {
            Kind::Object(members) => self.append_fields(&format!("{path}."), members),
            Kind::Objects(members) => self.append_fields(&format!("{path}[]."), members),
            _ => {}
        }
    }

    /// How many of the first `fields` an earlier table has in the same order, and where that is. `None` if too few.
    fn written_before(&self, fields: &[Field]) -> Option<(usize, String)> {
        self.tables.iter().find_map(|table| {
            let counts = (0..table.fields.len()).map(|start| common_count(&table.fields[start..], fields));
            let count = counts.max().filter(|&count| count >= SHARED_FIELDS_MIN)?;
            if table.route == self.route {
                return Some((count, "above".to_owned()));
            }
            let title = heading(table.route);
            // As GitHub names anchors.
            let anchor = title.to_lowercase().replace(['/', ':', '*', '.'], "").replace(' ', "-");
            Some((count, format!("in [{title}]({}#{anchor})", table.file)))
        })
    }
}

fn heading(route: Route) -> String {
    format!("{} {}", route.row().method(), route.row().paths[0])
}

/// How many fields two lists begin with that are alike in everything, their members included.
fn common_count(left: &[Field], right: &[Field]) -> usize {
    left.iter().zip(right).take_while(|(a, b)| a.name == b.name && format!("{a:?}") == format!("{b:?}")).count()
}

/// The reference of all error codes as Markdown.
#[must_use]
pub fn errors_markdown() -> String {
    let mut text = String::from(
        "# Errors\n\n\
         An error has a body such as `{\"error\":\"Not Found\",\"code\":\"no_such_route\"}`. `error` is for people and \
         may change; `code` is for programs and is stable. A few errors add a `hint`, and those of keys, locks and \
         timers have their text in `detail`. The last column is the \
         `Retry-After` header. An error without it can still be temporary, as most 429s are: retry those with backoff. \
         A failed ack or a rolled-back transaction can have status 200, so check `success` too.\n\n\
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
