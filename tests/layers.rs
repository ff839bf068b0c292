//! Imports point one way: a module uses its own layer and those below it, never one above.
//!
//! Between crates the compiler sees to that. This test does it within a crate. It follows `crate::`, `super::`,
//! `self::` and what the crate's root re-exports, in imports, in paths and in the arguments of macros.

use std::{
    collections::HashMap,
    fs,
    path::{Path, PathBuf},
};

use proc_macro2::{TokenStream, TokenTree};
use syn::{Item, ItemMod, ItemUse, Macro, UseTree, visit::Visit};

/// Crates and their modules, from the lowest layer to the highest. Modules of one layer may use each other.
const CRATES: &[(&str, &[&[&str]])] = &[
    (
        "shards/data/src",
        &[&["audit", "net"], &["shard"], &["peers"], &["kafka"], &["rembus"], &["http"], &["pump", "run"]],
    ),
    ("shards/lib/fabric/src", &[&["slice", "sync"], &["budget", "lane", "members", "memory"], &["placement", "port"]]),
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
                    if let [module, .., name] = &path[..] {
                        exports.insert(name.0.clone(), module.0.clone());
                    }
                }
            }
        }
        Self { ranks: ranks.collect(), exports }
    }

    /// The imports of a file that point up: the line of each, and the module that it names.
    fn violations(&self, module: &[&str], source: &str) -> Vec<(usize, String)> {
        let file = syn::parse_file(source).expect("the file is Rust");
        let module = module.iter().map(|name| name.to_string()).collect();
        let mut imports = Imports { module, paths: Vec::new() };
        imports.visit_file(&file);
        let rank = self.ranks[&imports.module[0]];
        let named = imports.paths.into_iter().filter_map(|(line, path)| {
            let first = path.first()?;
            Some((line, self.exports.get(first).unwrap_or(first).clone()))
        });
        named.filter(|(_, module)| self.ranks.get(module).is_some_and(|other| *other > rank)).collect()
    }
}

/// The paths within the crate that a file names, from the crate's root on, and their lines.
struct Imports {
    /// The module that is visited.
    module: Vec<String>,
    paths: Vec<(usize, Vec<String>)>,
}

impl Imports {
    fn note(&mut self, path: &[(String, usize)]) {
        let Some((first, line)) = path.first() else { return };
        let mut from_root = match &**first {
            "crate" => Vec::new(),
            "self" => self.module.clone(),
            "super" => self.module[..self.module.len() - 1].to_vec(),
            _ => return,
        };
        for (name, _) in &path[1..] {
            match &**name {
                "super" => drop(from_root.pop()),
                "self" => {}
                name => from_root.push(name.to_owned()),
            }
        }
        self.paths.push((*line, from_root));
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
        UseTree::Glob(_) => vec![Vec::new()],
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

#[test]
fn imports_within_a_crate_point_down() {
    let mut found = Vec::new();
    for (folder, layers) in CRATES {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join(folder);
        let layers = Layers::new(layers, &fs::read_to_string(root.join("lib.rs")).expect("the crate's root"));
        for file in files(&root) {
            let below = file.strip_prefix(&root).expect("it is below").with_extension("");
            let mut module: Vec<_> = below.iter().map(|name| name.to_str().expect("text")).collect();
            if module == ["lib"] {
                continue;
            }
            module.pop_if(|name| *name == "mod");
            assert!(layers.ranks.contains_key(module[0]), "{folder}: module {} has no layer in this test", module[0]);
            let source = fs::read_to_string(&file).expect("a file");
            for (line, module) in layers.violations(&module, &source) {
                found.push(format!("{folder}/{}.rs:{line}: uses `{module}`, a layer above", below.display()));
            }
        }
    }
    assert!(found.is_empty(), "imports that point up:\n{}", found.join("\n"));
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
