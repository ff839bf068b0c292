//! Renders the table of settings for people: `--help`, the reference, `--check-config`, the boot log.

use std::fmt::Write as _;

use super::{
    Program, Settings,
    kafka::needs_facade,
    secret_file,
    table::{Setting, TABLE, Unset},
};

/// The settings that a program shows. The broker has those of the facade too, because it passes them on to its child.
fn rows(program: Program) -> impl Iterator<Item = &'static Setting> {
    TABLE.iter().filter(move |row| program == Program::Broker || program.reads(row.name))
}

/// The settings part of `--help`: name, default and unit on one line, the meaning below.
#[must_use]
pub fn help(program: Program) -> String {
    let mut text = String::new();
    for row in rows(program) {
        let default = default_with_unit(row);
        let aliases = aliases(row, "");
        let meaning = row.meaning.replace('`', "");
        let readers = match (program, Program::Broker.reads(row.name)) {
            (Program::Broker, true) if Program::Facade.reads(row.name) => " (queen-kafka too)",
            (Program::Broker, false) => " (queen-kafka only)",
            _ => "",
        };
        writeln!(text, "  {}{aliases} [{default}]{readers}\n      {meaning}", row.name)
            .expect("a string takes everything");
    }
    text
}

/// The table of settings in `docs/reference`.
#[must_use]
pub fn markdown(program: Program) -> String {
    let mut text = String::from("| variable | default | meaning | read by |\n|---|---|---|---|\n");
    for row in rows(program) {
        let default = match row.unset {
            Unset::Value(_) if row.unit.is_empty() => format!("`{}`", row.default_text()),
            Unset::Value(_) => format!("`{}` {}", row.default_text(), row.unit),
            Unset::Derived(words) => words.to_owned(),
        };
        let aliases = aliases(row, "`");
        let readers = Program::readers(row.name);
        writeln!(text, "| `{}`{aliases} | {default} | {} | {readers} |", row.name, row.meaning)
            .expect("a string takes everything");
    }
    text
}

/// Every effective setting as `NAME=value`. A setting without a value is a comment that says how it is chosen.
#[must_use]
pub fn effective(settings: &Settings) -> String {
    let mut text = String::new();
    for row in rows(settings.program) {
        match row.kind.show(settings) {
            _ if needs_facade(row.name) && !settings.has_facade() => {
                writeln!(text, "# {}: only with QUEEN_KAFKA_EMBEDDED", row.name)
            }
            Some(value) if row.kind.is_secret() => writeln!(text, "# {}: set {value}", row.name),
            Some(value) => writeln!(text, "{}={value}", row.name),
            None => writeln!(text, "# {}: {}", row.name, row.default_text()),
        }
        .expect("a string takes everything");
    }
    text
}

/// Name and value of every setting that differs from its default: a line of the boot log each.
#[must_use]
pub fn non_default(settings: &Settings) -> Vec<(&'static str, String)> {
    let defaults = Settings::default();
    rows(settings.program)
        .filter_map(|row| {
            let value = row.kind.show(settings)?;
            (row.kind.show(&defaults).as_ref() != Some(&value)).then_some((row.name, value))
        })
        .collect()
}

fn default_with_unit(row: &Setting) -> String {
    match row.unset {
        Unset::Value(value) if !row.unit.is_empty() => format!("{value} {}", row.unit),
        _ => row.default_text().to_owned(),
    }
}

/// The other names of a setting in brackets, each between `quote`s; nothing when there are none.
fn aliases(row: &Setting, quote: &str) -> String {
    let file = secret_file::variable_of(row.name).map(|file| format!("a file in {quote}{file}{quote}"));
    let names: Vec<_> = row.aliases.iter().map(|name| format!("{quote}{name}{quote}")).chain(file).collect();
    if names.is_empty() { String::new() } else { format!(" (or {})", names.join(", or ")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn help_names_every_setting_with_its_default() {
        let help = help(Program::Broker);
        for row in TABLE {
            assert!(help.contains(row.name) && help.contains(row.default_text()));
        }
        assert!(help.contains("QUEEN_BIND_ADDR (or HOST) [0.0.0.0]"));
        assert!(help.contains("QUEEN_SHUTDOWN_GRACE_MS [10000 ms]"));
    }

    #[test]
    fn the_printed_settings_can_be_read_back() {
        let vars = [("QUEEN_DATA_CPUS", "0-1"), ("RUST_LOG", "warn"), ("PORT", "0")];
        let lookup = |name: &str| {
            let found = vars.iter().find(|(var, _)| *var == name);
            found.map(|(_, value)| (*value).to_owned())
        };
        let printed = effective(&Settings::from_env(lookup).unwrap());
        let reread = Settings::from_env(|name| {
            let line = printed.lines().find(|line| line.starts_with(&format!("{name}=")));
            line.map(|line| line[name.len() + 1..].to_owned())
        });
        assert_eq!(effective(&reread.unwrap()), printed);
    }

    #[test]
    fn only_settings_that_differ_from_the_default_are_logged_at_boot() {
        let settings = Settings::from_env(|name| match name {
            "PORT" => Some("7000".into()),
            "QUEEN_LOG_JSON" => Some("no".into()),
            "QUEEN_STORE_CPU" => Some("1".into()),
            _ => None,
        });
        assert_eq!(non_default(&settings.unwrap()), [("PORT", "7000".to_owned()), ("QUEEN_STORE_CPU", "1".to_owned())]);
    }
}
