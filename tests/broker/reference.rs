//! The pages of `docs/reference` are made from the code. With `QUEEN_UPDATE_REFERENCE=1`, this test writes them;
//! otherwise it fails if one is out of date. It also fails for a page in `docs/reference/http` that is not generated.

use std::{env, fmt::Write as _, fs, path::Path, process::Command};

use queen_testing::free_port;
use tempfile::TempDir;

use crate::common::{Broker, Issuer, Response, SECRET, eventually};

#[test]
fn the_reference_is_up_to_date() {
    let settings = Command::new(env!("CARGO_BIN_EXE_queen")).arg("--help-markdown").output().expect("the broker runs");
    let settings = format!(
        "# Settings\n\nEvery setting is an environment variable. `queen --check-config` prints the values in effect \
         and reports invalid ones. `queen` is the broker, and `queen-kafka` the [facade](../kafka/facade.md). \
         A size or a duration may have a [unit](../operate/command.md#values), as in `64MiB` or `30s`.\n\n{}",
        String::from_utf8(settings.stdout).expect("text")
    );
    let mut pages = vec![
        ("settings.md".to_owned(), settings),
        ("errors.md".to_owned(), queen_data::errors_markdown()),
        ("metrics.md".to_owned(), metrics_markdown()),
    ];
    pages.extend(queen_data::route_pages().into_iter().map(|(name, page)| (format!("http/{name}"), page)));
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/reference");
    for (name, page) in &pages {
        let path = directory.join(name);
        if env::var_os("QUEEN_UPDATE_REFERENCE").is_some() {
            fs::create_dir_all(directory.join("http")).expect("the directory can be made");
            fs::write(&path, page).expect("the page can be written");
        }
        let written = fs::read_to_string(&path).unwrap_or_default();
        assert!(
            written == *page,
            "docs/reference/{name} is out of date; run: QUEEN_UPDATE_REFERENCE=1 cargo test --test broker reference::"
        );
    }
    for entry in fs::read_dir(directory.join("http")).expect("the directory can be read") {
        let found = format!("http/{}", entry.expect("an entry").file_name().to_string_lossy());
        assert!(pages.iter().any(|(name, _)| *name == found), "docs/reference/{found} is not generated; remove it");
    }
}

/// The families of a broker that has all of them, from its own page.
fn metrics_markdown() -> String {
    let issuer = Issuer::start();
    let bucket = TempDir::with_prefix("queen-bucket-").expect("a temporary directory");
    let broker = Broker::start_tls(&[
        ("JWT_ENABLED", "true"),
        ("JWT_SECRET", SECRET),
        ("JWT_JWKS_URL", &issuer.url()),
        ("QUEEN_MESH_BIND_ADDR", "127.0.0.1"),
        ("QUEEN_MESH_PORT", &free_port().to_string()),
        ("QUEEN_MESH_PEERS", &format!("127.0.0.1:{}", free_port())),
        ("QUEEN_SYNC_SECRET", SECRET),
        ("QUEEN_TIER_URL", &format!("file://{}", bucket.path().display())),
        ("QUEEN_TIER_LOCAL_BYTES", "1073741824"),
    ]);
    let mut client = broker.connect();
    let has_peer = |page: &Response| page.text().contains("queen_mesh_peer_connected");
    let page = eventually("the metrics of the mesh", || Some(client.get("/metrics/prometheus")).filter(has_peer));
    let mut text = String::from(
        "# Metrics\n\n\
         `/metrics/prometheus` serves these in the Prometheus text format. Some appear only if their feature, such as \
         TLS, is on. Values that are counted at intervals may be missing from the first scrape.\n\n| metric | type | \
         meaning |\n|---|---|---|\n",
    );
    let mut help = None;
    for line in page.text().lines() {
        if let Some(family) = line.strip_prefix("# HELP ") {
            help = family.split_once(' ');
        } else if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|family| family.split_once(' ')) {
            let (_, meaning) = help.take().filter(|(family, _)| *family == name).expect("help comes before the type");
            writeln!(text, "| `{name}` | {kind} | {meaning} |").expect("a string takes everything");
        }
    }
    text
}
