//! Imports point one way: a module uses its own layer and those below it, never one above.
//!
//! Between crates the compiler sees to that. This test does it within a crate. It follows `crate::`, `super::`,
//! `self::` and what the crate's root re-exports, in imports, in paths and in the arguments of macros.
//!
//! It also checks that Kafka's code reaches storage through its interface alone, and the order of calls within the log.

use std::{
    collections::{BTreeSet, HashMap},
    fs,
    path::{Path, PathBuf},
    sync::{LazyLock, Mutex},
};

use proc_macro2::{TokenStream, TokenTree};
use syn::{Item, ItemMod, ItemUse, Macro, UseTree, visit::Visit};

const LISTENER: &str = "shards/lib/listener/src";
const LOG: &str = "shards/lib/log/src";

/// Crates and their modules, from the lowest layer to the highest. Modules of one layer may use each other.
const CRATES: &[(&str, &[&[&str]])] = &[
    ("shards/data/src", &[&["shard"], &["peers"], &["rembus"], &["http"], &["pump", "run"]]),
    (LISTENER, &[&["audit", "net", "slow"], &["kafka"]]),
    ("shards/lib/fabric/src", &[&["slice", "sync"], &["budget", "lane", "members", "memory"], &["placement", "port"]]),
    (LOG, &[&["changed_queues", "meter", "picker", "queue_meters", "replays"], LOG_CORE, &["features"], &["api"]]),
];

/// The modules of the log's core. They share types, but each calls only those of `Core`'s methods that it or one before it has.
const LOG_CORE: &[&str] = &[
    "ops", "core", "reports", "rows", "rights", "topics", "reads", "writes", "groups", "appends", "pops", "peers",
    "outcomes",
];

/// The calls that point up all the same: a module, and the method that it calls.
const LOG_EXCEPTIONS: &[(&str, &str)] = &[
    // A waiting pop claims in the commit that appends its messages. Only `writes` knows when a batch leaves.
    ("writes", "claim_on_append"),
];

/// The same for the modules of `http` in `shards/data`.
const HTTP: &[&[&str]] = &[
    &["fields", "reply", "serial", "strict_body"],
    &["answers", "exchange"],
    &["routes"],
    &["audit", "browsers", "checklist", "guard", "ignored", "preconditions", "reference"],
    &["client"],
    &["admission"],
    &["call", "handler"],
    // The handlers.
    &["access", "auth_check", "durable", "ephemeral", "features", "members", "observe", "page", "switches", "system"],
    &["dispatch", "last_calls", "links", "overflow"],
    &["connection"],
    &["listener"],
];

/// What Kafka's code must not name, because it would lead around its traits `Storage` and `Host`. That the shard is in a
/// crate above it is not enough: the store's requests and lanes are in crates below.
const AROUND_KAFKAS_INTERFACE: &[&str] = &[
    "queen_contracts::queries",
    "queen_contracts::store",
    "queen_fabric::lane",
    "queen_fabric::port",
    "queen_model::kafka::groups::GroupJob",
    "queen_model::kafka::groups::GroupOutcome",
    "queen_model::read",
    "queen_model::request",
    "queen_model::store",
];

/// The modules of a crate.
struct Layers {
    /// Where each module stands, from 0 for the lowest layer.
    ranks: HashMap<String, usize>,
    /// The modules from which the root re-exports names.
    exports: HashMap<String, String>,
}

impl Layers {
    fn new(layers: &[&[&str]], root: &str) -> Self {
        let ranks =
            layers.iter().enumerate().flat_map(|(rank, layer)| layer.iter().map(move |name| (name.to_string(), rank)));
        let mut exports = HashMap::new();
        for item in syn::parse_file(root).expect("the crate's root is Rust").items {
            if let Item::Use(item) = item {
                for path in flatten(&item.tree) {
                    if let [module, .., name] = &path[usize::from(path[0].0 == "self")..] {
                        exports.insert(name.0.clone(), module.0.clone());
                    }
                }
            }
        }
        Self { ranks: ranks.collect(), exports }
    }

    /// The paths that a file names, with their lines. Those within the crate begin with `crate` and a module.
    fn paths(&self, module: &[&str], source: &str) -> Vec<(usize, Vec<String>)> {
        let mut imports = Imports::of(module, source);
        for (_, path) in &mut imports.paths {
            if let [root, first, ..] = &path[..]
                && let Some(module) =
                    self.exports.get(first).filter(|_| root == "crate" && !self.ranks.contains_key(first))
            {
                path.insert(1, module.clone());
            }
        }
        imports.paths
    }

    /// The imports of a file that point up: the line of each, and the module that it names.
    fn violations(&self, module: &[&str], source: &str) -> Vec<(usize, String)> {
        let rank = self.ranks[module[0]];
        let within = self.paths(module, source).into_iter().filter(|(_, path)| path[0] == "crate");
        let named = within.filter_map(|(line, path)| Some((line, path.get(1)?.clone())));
        named.filter(|(_, module)| self.ranks.get(module).is_some_and(|other| *other > rank)).collect()
    }

    /// The places where a file of Kafka's code goes around its interface: the line of each, and what it reaches.
    /// Importing a module that contains such a thing counts too, because any name could follow.
    fn ways_around(&self, module: &[&str], source: &str) -> Vec<(usize, &'static str)> {
        let reached = |path: &[String]| {
            let names = || path.iter().filter(|name| !matches!(name.as_str(), "self" | "*"));
            AROUND_KAFKAS_INTERFACE
                .iter()
                .find(|banned| banned.split("::").zip(names()).all(|(one, other)| one == other))
        };
        // `pub(crate)` names nothing.
        let paths = self.paths(module, source).into_iter().filter(|(_, path)| *path != ["crate"]);
        paths.filter_map(|(line, path)| Some((line, *reached(&path)?))).collect()
    }
}

/// The paths that a file names, and their lines.
#[derive(Clone)]
struct Imports {
    /// The module that is visited.
    module: Vec<String>,
    paths: Vec<(usize, Vec<String>)>,
}

impl Imports {
    /// Parsing is slow, so the tests share its results.
    fn of(module: &[&str], source: &str) -> Self {
        static PARSED: LazyLock<Mutex<HashMap<(String, String), Imports>>> = LazyLock::new(Mutex::default);
        let parse = || {
            let module = ["crate"].iter().chain(module).map(|name| name.to_string()).collect();
            let mut imports = Self { module, paths: Vec::new() };
            imports.visit_file(&syn::parse_file(source).expect("the file is Rust"));
            imports
        };
        let mut parsed = PARSED.lock().expect("all files are Rust");
        parsed.entry((module.join("::"), source.to_owned())).or_insert_with(parse).clone()
    }

    fn note(&mut self, path: &[(String, usize)]) {
        let Some((first, line)) = path.first() else { return };
        let mut whole = match &**first {
            "self" => self.module.clone(),
            "super" => self.module[..self.module.len() - 1].to_vec(),
            other => vec![other.to_owned()],
        };
        for (name, _) in &path[1..] {
            match &**name {
                "super" => drop(whole.pop()),
                "self" => {}
                name => whole.push(name.to_owned()),
            }
        }
        self.paths.push((*line, whole));
    }

    /// Notes paths among the arguments of a macro, which nobody has parsed.
    fn note_tokens(&mut self, tokens: TokenStream) {
        let mut path: Vec<(String, usize)> = Vec::new();
        let mut colons = 0;
        for token in tokens {
            match token {
                TokenTree::Ident(name) => {
                    if colons != 2 {
                        self.note(&std::mem::take(&mut path));
                    }
                    path.push((name.to_string(), name.span().start().line));
                    colons = 0;
                }
                TokenTree::Punct(punct) if punct.as_char() == ':' => colons += 1,
                other => {
                    self.note(&std::mem::take(&mut path));
                    colons = 0;
                    if let TokenTree::Group(group) = other {
                        self.note_tokens(group.stream());
                    }
                }
            }
        }
        self.note(&path);
    }
}

impl<'ast> Visit<'ast> for Imports {
    fn visit_item_use(&mut self, item: &'ast ItemUse) {
        for path in flatten(&item.tree) {
            self.note(&path);
        }
    }

    fn visit_path(&mut self, path: &'ast syn::Path) {
        let names = path.segments.iter().map(|segment| (segment.ident.to_string(), segment.ident.span().start().line));
        self.note(&names.collect::<Vec<_>>());
        syn::visit::visit_path(self, path);
    }

    fn visit_macro(&mut self, makro: &'ast Macro) {
        self.note_tokens(makro.tokens.clone());
    }

    fn visit_item_mod(&mut self, module: &'ast ItemMod) {
        self.module.push(module.ident.to_string());
        syn::visit::visit_item_mod(self, module);
        self.module.pop();
    }
}

/// The paths of an import, each name with its line.
fn flatten(tree: &UseTree) -> Vec<Vec<(String, usize)>> {
    let named = |ident: &proc_macro2::Ident| (ident.to_string(), ident.span().start().line);
    match tree {
        UseTree::Path(path) => {
            let rest = flatten(&path.tree).into_iter();
            rest.map(|rest| std::iter::once(named(&path.ident)).chain(rest).collect()).collect()
        }
        UseTree::Name(name) => vec![vec![named(&name.ident)]],
        UseTree::Rename(rename) => vec![vec![named(&rename.ident)]],
        UseTree::Glob(glob) => vec![vec![("*".to_owned(), glob.star_token.span.start().line)]],
        UseTree::Group(group) => group.items.iter().flat_map(flatten).collect(),
    }
}

/// All Rust files below a folder.
fn files(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("an entry").path());
    entries
        .flat_map(|path| match path.is_dir() {
            true => files(&path),
            false => vec![path],
        })
        .filter(|path| path.extension().is_some_and(|extension| extension == "rs"))
        .collect()
}

/// The layers of a crate in [`CRATES`].
fn layers_of(folder: &str) -> Layers {
    let (_, layers) = CRATES.iter().find(|(known, _)| *known == folder).expect("it is listed");
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join(folder).join("lib.rs");
    Layers::new(layers, &fs::read_to_string(root).expect("the crate's root"))
}

/// Calls `check` with the name, the module and the text of each file of a crate, except for its root.
fn for_each_module(folder: &str, mut check: impl FnMut(&str, &[&str], &str)) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join(folder);
    for file in files(&root) {
        let below = file.strip_prefix(&root).expect("it is below").with_extension("");
        let mut module: Vec<_> = below.iter().map(|name| name.to_str().expect("text")).collect();
        module.pop_if(|name| *name == "mod");
        if module != ["lib"] {
            check(&format!("{folder}/{}.rs", below.display()), &module, &fs::read_to_string(&file).expect("a file"));
        }
    }
}

#[test]
fn imports_within_a_crate_point_down() {
    let mut found = Vec::new();
    for (folder, _) in CRATES {
        let layers = layers_of(folder);
        for_each_module(folder, |file, module, source| {
            assert!(layers.ranks.contains_key(module[0]), "{folder}: module {} has no layer in this test", module[0]);
            for (line, module) in layers.violations(module, source) {
                found.push(format!("{file}:{line}: uses `{module}`, a layer above"));
            }
        });
    }
    assert!(found.is_empty(), "imports that point up:\n{}", found.join("\n"));
}

/// The methods of the log's `Core`, each with its module, and the text of the `impl`s that have them.
fn core_methods() -> (HashMap<String, String>, Vec<(String, String)>) {
    let (mut methods, mut impls) = (HashMap::new(), Vec::new());
    for_each_module(LOG, |_, module, source| {
        for rest in source.split("Core<F> {\n").skip(1) {
            let (body, _) = rest.split_once("\n}").expect("rustfmt has written it");
            let names = body.split(" fn ").skip(1).filter_map(|rest| rest.split(['(', '<']).next());
            methods.extend(names.map(|name| (name.to_owned(), module[0].to_owned())));
            impls.push((module[0].to_owned(), body.to_owned()));
        }
    });
    (methods, impls)
}

/// The methods that some text calls on a variable.
fn called_on(variable: &str, source: &str) -> Vec<String> {
    let after = source.split(variable).skip(1).filter_map(|rest| rest.trim_start().strip_prefix('.')?.split_once('('));
    let is_name = |name: &&str| name.chars().all(|letter| letter.is_alphanumeric() || letter == '_');
    after.map(|(name, _)| name).filter(is_name).map(str::to_owned).collect()
}

#[test]
fn calls_within_the_logs_core_point_down() {
    let ((methods, impls), mut found) = (core_methods(), BTreeSet::new());
    let rank = |module: &str| LOG_CORE.iter().position(|known| *known == module).expect("it is in the core");
    for (module, body) in &impls {
        let upward = called_on("self", body).into_iter().filter(|name| rank(&methods[name]) > rank(module));
        found.extend(upward.map(|name| (&**module, name)));
    }
    assert_eq!(found, LOG_EXCEPTIONS.iter().map(|&(module, name)| (module, name.to_owned())).collect());
}

#[test]
fn the_logs_features_call_only_what_its_core_lists() {
    let docs = include_str!("../shards/lib/log/src/core.rs").lines().take_while(|line| line.starts_with("//!"));
    let listed = Vec::from_iter(docs.skip(3).flat_map(|line| line.split('`').skip(1).step_by(2)));
    let covers =
        |entry: &str, name: &str| entry.strip_suffix('*').map_or(entry == name, |start| name.starts_with(start));
    let mut called = Vec::new();
    for_each_module(LOG, |_, module, source| {
        called.extend(called_on("core", source).into_iter().filter(|_| module[0] == "features"));
    });
    let unlisted = BTreeSet::from_iter(called.iter().filter(|name| !listed.iter().any(|entry| covers(entry, name))));
    let unused = Vec::from_iter(listed.iter().filter(|entry| !called.iter().any(|name| covers(entry, name))));
    assert!(!listed.is_empty() && unlisted.is_empty() && unused.is_empty(), "add {unlisted:?}, remove {unused:?}");
}

/// So no handler imports `dispatch` or the connection's loop, and what they share imports neither side.
#[test]
fn imports_within_http_point_down() {
    let (ranks, mut found, mut checked) = (Layers::new(HTTP, "").ranks, Vec::new(), 0);
    for_each_module("shards/data/src", |file, module, source| {
        let ["http", own, ..] = module else { return };
        checked += 1;
        let rank = ranks.get(*own).unwrap_or_else(|| panic!("module http::{own} has no layer in this test"));
        for (line, path) in Imports::of(module, source).paths {
            if let [root, http, used, ..] = &path[..]
                && [root, http] == ["crate", "http"]
                && ranks.get(used).is_some_and(|other| other > rank)
            {
                found.push(format!("{file}:{line}: uses `{used}`, a layer above"));
            }
        }
    });
    assert!(checked > 0, "the module http has moved");
    assert!(found.is_empty(), "imports that point up:\n{}", found.join("\n"));
}

#[test]
fn kafkas_code_reaches_storage_through_its_interface_alone() {
    let (layers, mut found, mut checked) = (layers_of(LISTENER), Vec::new(), 0);
    for_each_module(LISTENER, |file, module, source| {
        if module[0] == "kafka" {
            checked += 1;
            for (line, reached) in layers.ways_around(module, source) {
                found.push(format!("{file}:{line}: reaches `{reached}`"));
            }
        }
    });
    assert!(checked > 0, "Kafka's code has moved");
    assert!(found.is_empty(), "add a method to `Storage` or `Host` instead:\n{}", found.join("\n"));
}

#[test]
fn the_facade_reaches_no_store() {
    let mut found = Vec::new();
    for_each_module("shards/facade/src", |file, module, source| {
        for (line, path) in Imports::of(module, source).paths {
            if matches!(&path[..], [root, first, ..] if root.starts_with("queen_") && first == "store") {
                found.push(format!("{file}:{line}: uses `{}`", path.join("::")));
            }
        }
    });
    assert!(found.is_empty(), "{}", found.join("\n"));
}

/// Cargo refuses only the dependencies that would make a cycle.
#[test]
fn no_crate_depends_on_one_that_it_must_not_know() {
    for (folder, banned) in [
        ("shards/data", &["facade", "log", "mesh", "storage", "store"][..]),
        ("shards/lib/postgres", &["log", "sqlite"]),
        ("shards/lib/sqlite", &["log", "postgres"]),
        ("shards/lib/storage", &["log"]),
        ("shards/facade", &["data", "ephemeral", "log", "store"]),
        ("shards/lib/listener", &["ephemeral", "log", "store"]),
    ] {
        let manifest = Path::new(env!("CARGO_MANIFEST_DIR")).join(folder).join("Cargo.toml");
        let manifest = fs::read_to_string(manifest).expect("a manifest");
        for name in banned {
            assert!(!manifest.contains(&format!("\nqueen-{name}")), "{folder} depends on queen-{name}");
        }
    }
}

/// Operators filter the log by `queen_data` and `queen_store`. A line without a target would get its crate's name.
#[test]
fn the_parts_of_a_role_name_the_targets_of_their_log_lines() {
    let mut found = Vec::new();
    let store = ["shards/lib/postgres/src", "shards/lib/sqlite/src", "shards/lib/storage/src"];
    for folder in ["shards/facade/src", LISTENER].into_iter().chain(store) {
        for_each_module(folder, |file, _, source| {
            for level in ["error", "warn", "info", "debug", "trace"] {
                let start = format!("tracing::{level}!(");
                let calls = source.split(&start).skip(1).filter_map(|call| call.trim_start().lines().next());
                found.extend(calls.filter(|call| !call.starts_with("target:")).map(|call| format!("{file}: {call}")));
            }
        });
    }
    assert!(found.is_empty(), "add `target: LOG_TARGET`:\n{}", found.join("\n"));
}

#[test]
fn a_way_around_kafkas_interface_is_found_however_it_is_written() {
    let (layers, handler) = (layers_of(LISTENER), ["kafka", "handlers", "produce"]);
    for (reached, source) in [
        ("queen_model::request", "use queen_model::{id::QueueId, request::{self as log, Answer}};"),
        ("queen_model::request", "fn f() { ask(::queen_model::request::Request::Produce(parts)); }"),
        ("queen_model::read", "fn f() { assert!(matches!(answer, queen_model::read::Depth { .. })); }"),
        ("queen_model::kafka::groups::GroupJob", "use queen_model as model;"),
        ("queen_model::kafka::groups::GroupJob", "use queen_model::kafka::groups::*;"),
        ("queen_model::kafka::groups::GroupJob", "use queen_model::kafka::{self};"),
        ("queen_contracts::queries", "use queen_contracts::queries::reads::ListTopics;"),
        ("queen_contracts::store", "use queen_contracts::store::StoreAsk;"),
        ("queen_fabric::port", "struct Lane(queen_fabric::port::Port<P>);"),
    ] {
        assert_eq!(layers.ways_around(&handler, source).first(), Some(&(1, reached)), "{source}");
    }
    let allowed =
        "use crate::{kafka::KafkaConfig, net::budget::Charge}; pub(crate) use queen_model::kafka::request::TopicRow;";
    assert_eq!(layers.ways_around(&handler, allowed), []);
    // The implementation over the store role is what the check has to keep out of the handlers.
    let real = include_str!("../shards/data/src/shard/kafka/storage.rs");
    let found: Vec<_> = layers.ways_around(&handler, real).into_iter().map(|(_, reached)| reached).collect();
    assert!(found.contains(&"queen_model::request"), "{found:?}");
}

#[test]
fn an_import_that_points_up_is_found_whatever_way_it_is_written() {
    let root = "mod low; mod high; pub use high::deep::Thing;";
    let layers = Layers::new(&[&["low"], &["high"]], root);
    for (line, source) in [
        (1, "use crate::high::Thing;"),
        (2, "use std::fmt;\nuse crate::{low::other, high::{self, Thing}};"),
        (1, "use super::super::high::Thing;"),
        (1, "use self::super::super::high::Thing;"),
        (1, "use crate::Thing;"),
        (3, "\nfn f() {\n    crate::high::call();\n}"),
        (1, "type T = Vec<crate::high::Thing>;"),
        (2, "fn f() {\n    println!(\"{}\", crate::high::NAME);\n}"),
        (3, "mod tests {\n    use super::*;\n    use super::super::super::high;\n}"),
    ] {
        let found = layers.violations(&["low", "file"], source);
        assert_eq!(found.first(), Some(&(line, "high".to_owned())), "{source}");
        assert!(layers.violations(&["high", "file"], source).is_empty(), "{source}");
    }
    assert!(layers.violations(&["low", "file"], "use super::other; use crate::low; use std::high;").is_empty());
}
