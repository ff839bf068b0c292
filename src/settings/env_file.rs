//! Finds what an env file has left in variables.
//!
//! A shell removes quotes and comments, but `docker run --env-file` and others do not, and none of them removes the line
//! ends of Windows. Such a value is still taken as it is: a secret may really have quotes, and data may lie in a
//! directory with such a name by now.

use super::{Program, facade::CLIENT_VARIABLES, is_unset_by_blank, setting_of, table::TABLE};

const BYTE_ORDER_MARK: char = '\u{feff}';

/// What is odd about a value, to be read after "the value". It does not quote the value, which may be a secret.
pub(super) fn oddity(value: &str) -> Option<&'static str> {
    let is_in = |quote| value.len() > 1 && value.starts_with(quote) && value.ends_with(quote);
    Some(match value {
        // White space around PEM does no harm.
        _ if value.trim_start().starts_with("-----BEGIN ") => return None,
        _ if value.contains('\r') => "has a carriage return, as from a file with the line ends of Windows",
        _ if value.contains(BYTE_ORDER_MARK) => "has a byte order mark, as from the beginning of a file",
        _ if is_in('"') || is_in('\'') => "is in quotes, which an env file does not remove",
        _ if value.ends_with('\n') => "ends with a line feed, as from a file or from `echo`",
        _ if value.contains(" #") => "has a comment behind it, which an env file does not remove",
        _ if value.trim() != value => "begins or ends with white space",
        _ => return None,
    })
}

/// A warning for each of these variables that is a setting of the program with an odd value, or a setting's name with
/// something around it.
pub fn env_file_warnings(program: Program, variables: impl Iterator<Item = (String, String)>) -> Vec<String> {
    let is_setting = |name: &str| {
        let is_read = program == Program::Broker || program.reads(name);
        is_read && TABLE.iter().any(|row| row.name == setting_of(name) || row.aliases.contains(&name))
    };
    let warning = |(name, value): (String, String)| {
        if is_unset_by_blank(&name, &value) {
            return None;
        }
        if is_setting(&name) {
            let value = if CLIENT_VARIABLES.contains(&&*name) { value.trim() } else { &value };
            return oddity(value).map(|oddity| format!("{name}: the value {oddity}; it is used as it is"));
        }
        let bare = name.trim_start_matches(BYTE_ORDER_MARK).trim().trim_start_matches("export ").trim();
        let cause = match name.starts_with(BYTE_ORDER_MARK) {
            true => "a byte order mark in front of it, as from the beginning of a file",
            false => "`export` or white space around it, which an env file does not remove",
        };
        is_setting(bare).then(|| format!("{bare} is ignored: its name has {cause}"))
    };
    variables.filter_map(warning).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn warnings(name: &str, value: &str) -> String {
        env_file_warnings(Program::Broker, [(name.to_owned(), value.to_owned())].into_iter()).concat()
    }

    #[test]
    fn an_odd_value_is_named_by_its_setting_and_its_cause() {
        for (value, cause) in [
            ("s3cret\r", "carriage return"),
            ("\"s3cret\"", "quotes"),
            ("'s3cret'", "quotes"),
            ("s3cret\n", "line feed"),
            ("s3cret # for tests", "comment"),
            (" s3cret", "white space"),
            ("\u{feff}s3cret", "byte order mark"),
        ] {
            let warning = warnings("JWT_SECRET", value);
            assert!(warning.starts_with("JWT_SECRET: ") && warning.contains(cause), "{warning}");
            assert!(!warning.contains("s3cret"), "{warning}");
        }
    }

    #[test]
    fn a_name_with_something_around_it_is_reported_as_ignored() {
        for name in ["\u{feff}DATABASE_URL", "export DATABASE_URL", "DATABASE_URL "] {
            assert!(warnings(name, "x").starts_with("DATABASE_URL is ignored"), "{name}");
        }
    }

    #[test]
    fn usual_values_and_foreign_variables_get_no_warning() {
        for (name, value) in [("JWT_SECRET", "it's#1"), ("JWT_PUBLIC_KEY", "-----BEGIN X\r\n"), ("PS1", "$ ")] {
            assert_eq!(warnings(name, value), "");
        }
    }
}
