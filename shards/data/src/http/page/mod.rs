//! The live page: `/`, and its files below `/page/`. They are in the binary as they stand in `web/`, where `main.js`
//! says how the page works. They hold no data: the page asks the API for that, with the token of its reader.
//!
//! They are plain ES modules without a build step, so building the broker needs no Node.js.
//!
//! The page asks for its own files with the build in their names, such as `/page/123.main.js`. So a load balancer cannot
//! mix those of two releases.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    rc::Rc,
    sync::LazyLock,
};

use base64::{Engine, prelude::BASE64_STANDARD};
use queen_wire::{durable::Preconditions, response::ContentType};
use ring::digest::{SHA256, digest};

use crate::http::{
    handler::{Call, Edge, HandlerOutcome, Reply, ResponseBuffer},
    reference::OPENAPI,
};

/// The only inline script.
const LOADER: &str = include_str!("web/loader.js");

/// The browser runs only the broker's own files, talks to nobody else, turns no string into markup, and lets no page
/// frame this one.
static POLICY_LINES: LazyLock<String> = LazyLock::new(|| {
    let loader = BASE64_STANDARD.encode(digest(&SHA256, LOADER.as_bytes()));
    format!(
        "\r\ncontent-security-policy: default-src 'none'; script-src 'self' 'sha256-{loader}'; style-src 'self'; \
        img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
        require-trusted-types-for 'script'; trusted-types 'none'\
        \r\nx-content-type-options: nosniff\
        \r\nx-frame-options: DENY\
        \r\nreferrer-policy: no-referrer"
    )
});

/// The name below `/page/`, the type and the content.
type File = (&'static str, ContentType, &'static str);

/// The files that only work with those of the same build.
const OWN_FILES: &[File] = &[
    ("actions.js", ContentType::JavaScript, include_str!("web/actions.js")),
    ("api.js", ContentType::JavaScript, include_str!("web/api.js")),
    ("chart.js", ContentType::JavaScript, include_str!("web/chart.js")),
    ("dialog.js", ContentType::JavaScript, include_str!("web/dialog.js")),
    ("dom.js", ContentType::JavaScript, include_str!("web/dom.js")),
    ("feed.js", ContentType::JavaScript, include_str!("web/feed.js")),
    ("format.js", ContentType::JavaScript, include_str!("web/format.js")),
    ("holders.js", ContentType::JavaScript, include_str!("web/holders.js")),
    ("letters.js", ContentType::JavaScript, include_str!("web/letters.js")),
    ("links.js", ContentType::JavaScript, include_str!("web/links.js")),
    ("main.js", ContentType::JavaScript, include_str!("web/main.js")),
    ("members.js", ContentType::JavaScript, include_str!("web/members.js")),
    ("messages.js", ContentType::JavaScript, include_str!("web/messages.js")),
    ("overview.js", ContentType::JavaScript, include_str!("web/overview.js")),
    ("page.css", ContentType::Css, include_str!("web/page.css")),
    ("parts.js", ContentType::JavaScript, include_str!("web/parts.js")),
    ("poller.js", ContentType::JavaScript, include_str!("web/poller.js")),
    ("queue.js", ContentType::JavaScript, include_str!("web/queue.js")),
    ("slow.js", ContentType::JavaScript, include_str!("web/slow.js")),
    ("status.js", ContentType::JavaScript, include_str!("web/status.js")),
    ("table.js", ContentType::JavaScript, include_str!("web/table.js")),
    ("token.js", ContentType::JavaScript, include_str!("web/token.js")),
    ("traffic.js", ContentType::JavaScript, include_str!("web/traffic.js")),
    ("trends.js", ContentType::JavaScript, include_str!("web/trends.js")),
    ("watch.js", ContentType::JavaScript, include_str!("web/watch.js")),
];

/// The files that any release may serve.
const COMMON_FILES: &[File] = &[
    ("icon.svg", ContentType::Svg, include_str!("web/icon.svg")),
    ("uPlot.iife.min.js", ContentType::JavaScript, include_str!("web/vendor/uPlot.iife.min.js")),
    ("uPlot.min.css", ContentType::Css, include_str!("web/vendor/uPlot.min.css")),
    ("uPlot.txt", ContentType::Text, include_str!("web/vendor/uPlot.LICENSE")),
];

/// The name of the build, and the entity tag of all files. It follows their content, since two builds of one version may differ.
static TAG: LazyLock<u64> = LazyLock::new(|| {
    let mut hasher = DefaultHasher::new();
    for (_, _, content) in OWN_FILES.iter().chain(COMMON_FILES) {
        content.hash(&mut hasher);
    }
    // No condition matches 0.
    hasher.finish().max(1)
});

impl Edge {
    /// `/openapi.json`, which is made at its first request.
    pub(crate) fn openapi(&self, call: &Call<'_>) -> HandlerOutcome {
        call.respond_with(async { Ok(Reply::json(200, queen_runtime::offload(|| OPENAPI.clone()).await)) })
    }

    /// `/`. Without scripts it says what runs here, and how to begin.
    pub(crate) fn page(&self, call: &Call<'_>, out: &mut ResponseBuffer) -> HandlerOutcome {
        let names: Vec<_> = OWN_FILES.iter().map(|file| file.0).collect();
        let html = include_str!("web/index.html")
            .replace("{version}", self.node.version)
            .replace("{build}", &TAG.to_string())
            .replace("{files}", &names.join(" "))
            .replace("{loader}", LOADER);
        let header_lines = format!("{}\r\ncache-control: no-cache", *POLICY_LINES).into();
        call.reply(out, &Reply { content_type: ContentType::Html, header_lines, ..Reply::json(200, html.into()) })
    }

    /// `/page/:file`. 304 if the browser has the file already.
    pub(crate) fn page_file(self: &Rc<Self>, call: &Call<'_>, out: &mut ResponseBuffer) -> HandlerOutcome {
        let (asked, prefix) = (call.segments[0].unwrap_or_default(), format!("{}.", *TAG));
        let find = |files: &[File], name| files.iter().copied().find(|file| file.0 == name);
        if let Some((_, content_type, content)) = asked.strip_prefix(&prefix).and_then(|name| find(OWN_FILES, name)) {
            let content = content.replace("from \"./", &format!("from \"./{prefix}"));
            return call.reply(out, &file_reply(call, content_type, &content, "max-age=31536000, immutable"));
        }
        if let Some((_, content_type, content)) = find(COMMON_FILES, asked) {
            return call.reply(out, &file_reply(call, content_type, content, "no-cache"));
        }
        let Some((name, content_type, content)) = find(OWN_FILES, asked) else {
            return call.reply(out, &Reply::no_such_route(call.request.path));
        };
        // The page of a release before 0.4.0 names no build. Send it back to the load balancer, to reach its own release.
        let (edge, reply) = (Rc::clone(self), file_reply(call, content_type, content, "no-cache"));
        call.respond_with(async move {
            let retry = Reply { header_lines: format!("\r\nlocation: {name}").into(), ..Reply::json(307, Vec::new()) };
            Ok(if edge.fresh_cluster().await.is_ok_and(|cluster| cluster.has_older_member) { retry } else { reply })
        })
    }
}

fn file_reply(call: &Call<'_>, content_type: ContentType, content: &str, caching: &str) -> Reply {
    let cached = call.request.conditions.and_then(|lines| Preconditions::parse(lines).if_none_match);
    let (status, body) = if cached.is_some_and(|tags| tags.matches(*TAG)) { (304, "") } else { (200, content) };
    let header_lines = format!("{}\r\ncache-control: {caching}\r\netag: \"{}\"", *POLICY_LINES, *TAG).into();
    Reply { content_type, header_lines, ..Reply::json(status, body.into()) }
}
