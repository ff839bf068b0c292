//! The live page: `/`, and its files below `/page/`. They are in the binary as they stand in `web/`, where `main.js`
//! says how the page works. They hold no data: the page asks the API for that, with the token of its reader.
//!
//! They are plain ES modules without a build step, so building the broker needs no Node.js.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    sync::LazyLock,
};

use queen_wire::{durable::Preconditions, response::ContentType};

use crate::http::{
    handler::{Call, Edge, HandlerOutcome, Reply, ResponseBuffer},
    reference::OPENAPI,
};

/// The browser runs only the broker's own files, talks to nobody else, and turns no string into markup. It asks before
/// it uses a cached file, so that an upgrade shows at the next load.
const HEADER_LINES: &str = "\r\ncontent-security-policy: default-src 'none'; script-src 'self'; style-src 'self'; \
    img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'\
    \r\nx-content-type-options: nosniff\
    \r\nx-frame-options: DENY\
    \r\nreferrer-policy: no-referrer\
    \r\ncache-control: no-cache";

/// The name below `/page/`, the type and the content of each file.
const FILES: &[(&str, ContentType, &str)] = &[
    ("api.js", ContentType::JavaScript, include_str!("web/api.js")),
    ("chart.js", ContentType::JavaScript, include_str!("web/chart.js")),
    ("dom.js", ContentType::JavaScript, include_str!("web/dom.js")),
    ("feed.js", ContentType::JavaScript, include_str!("web/feed.js")),
    ("format.js", ContentType::JavaScript, include_str!("web/format.js")),
    ("icon.svg", ContentType::Svg, include_str!("web/icon.svg")),
    ("main.js", ContentType::JavaScript, include_str!("web/main.js")),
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
    ("uPlot.iife.min.js", ContentType::JavaScript, include_str!("web/vendor/uPlot.iife.min.js")),
    ("uPlot.min.css", ContentType::Css, include_str!("web/vendor/uPlot.min.css")),
    ("uPlot.txt", ContentType::Text, include_str!("web/vendor/uPlot.LICENSE")),
];

/// The entity tag of all files. It follows their content, since two builds of one version may differ.
static TAG: LazyLock<u64> = LazyLock::new(|| {
    let mut hasher = DefaultHasher::new();
    for (_, _, content) in FILES {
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
        let body = include_str!("web/index.html").replace("{version}", self.node.version).into_bytes();
        let reply = Reply { content_type: ContentType::Html, ..Reply::json(200, body) };
        out.reply(&call.frame.with_header_lines(HEADER_LINES), &reply);
        HandlerOutcome::Done
    }

    /// `/page/:file`. 304 if the browser has the file already.
    pub(crate) fn page_file(&self, call: &Call<'_>, out: &mut ResponseBuffer) -> HandlerOutcome {
        let Some(&(_, content_type, content)) = FILES.iter().find(|(name, ..)| call.segments[0] == Some(*name)) else {
            return call.reply(out, &Reply::no_such_route(call.request.path));
        };
        let cached = call.request.conditions.and_then(|lines| Preconditions::parse(lines).if_none_match);
        let (status, body) = if cached.is_some_and(|tags| tags.matches(*TAG)) { (304, "") } else { (200, content) };
        let frame = call.frame.with_header_lines(&format!("{HEADER_LINES}\r\netag: \"{}\"", *TAG));
        out.reply(&frame, &Reply { content_type, ..Reply::json(status, body.into()) });
        HandlerOutcome::Done
    }
}
