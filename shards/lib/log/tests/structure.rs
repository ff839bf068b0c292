//! The log stays made of small parts with private state. Reads the sources as rustfmt writes them.

use std::{fs, path::Path};

/// A struct with named fields.
struct Struct {
    name: String,
    /// The lines that declare its fields.
    fields: Vec<String>,
}

/// The structs in a folder of the crate and in the folders below it.
fn structs(folder: &Path) -> Vec<Struct> {
    let mut found = Vec::new();
    for entry in fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(folder)).expect("a folder") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            found.extend(structs(&path));
            continue;
        }
        let source = fs::read_to_string(&path).expect("a source file");
        let mut lines = source.lines().map(str::trim).filter(|line| !line.starts_with(['/', '#']));
        while let Some(line) = lines.next() {
            if let Some((_, rest)) = line.split_once("struct ").filter(|_| line.ends_with('{')) {
                let fields = lines.by_ref().take_while(|line| *line != "}").filter(|line| line.contains(": "));
                found.push(Struct { name: first_word(rest).into(), fields: fields.map(String::from).collect() });
            }
        }
    }
    found
}

fn first_word(text: &str) -> &str {
    text.split(|letter: char| !letter.is_alphanumeric()).next().unwrap_or_default()
}

#[test]
fn the_fields_of_the_logs_parts_are_private() {
    let structs = structs(Path::new("src"));
    let holders = structs.iter().filter(|found| ["Core", "Features", "Transactions"].contains(&&*found.name));
    let fields = holders.flat_map(|holder| &holder.fields);
    let types: Vec<_> = fields.filter_map(|field| Some(first_word(field.split_once(": ")?.1))).collect();
    assert!(["Commits", "Timers", "Bundles"].iter().all(|part| types.contains(part)), "the parts are found: {types:?}");
    // These two are plain values of the public interface.
    let is_part = |name: &str| types.contains(&name) && !["LogConfig", "Counters"].contains(&name);
    for Struct { name, fields } in structs.iter().filter(|found| is_part(&found.name)) {
        let shared = fields.iter().find(|field| field.starts_with("pub ") || field.starts_with("pub("));
        assert_eq!(shared, None, "{name} shares a field: give it a method");
    }
}
