//! Finds mistyped settings: environment variables that begin like the broker's settings, but are unknown.

use queen_data::most_similar;

use super::{secret_file_names, table::TABLE};

/// What only the operator's commands and `loadgen` read. A broker may be started from the same shell.
const COMMAND_VARIABLES: [&str; 2] = ["QUEEN_CA_FILE", "QUEEN_TENANT"];

/// What the build has set. `cargo run` passes it on to the program.
const BUILD_VARIABLE: &str = "QUEEN_COMMIT";

/// A variable that begins with `QUEEN_` or `JWT_` and is not a setting.
#[derive(Debug, PartialEq, Eq)]
pub struct UnknownName {
    /// The variable.
    pub name: String,
    /// The most similar setting, if one is similar enough.
    pub nearest: Option<&'static str>,
}

/// Returns the `names` that begin with `QUEEN_` or `JWT_` and are not settings, in their order.
pub fn unknown_names(names: impl Iterator<Item = String>) -> Vec<UnknownName> {
    let settings = || TABLE.iter().flat_map(|row| std::iter::once(row.name).chain(row.aliases.iter().copied()));
    let known = || settings().chain(secret_file_names()).chain(COMMAND_VARIABLES).chain([BUILD_VARIABLE]);
    names
        .filter(|name| {
            (name.starts_with("QUEEN_") || name.starts_with("JWT_")) && known().all(|setting| setting != name)
        })
        .map(|name| {
            let nearest = most_similar(&name, known());
            UnknownName { name, nearest }
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unknown(names: &[&str]) -> Vec<UnknownName> {
        unknown_names(names.iter().map(|name| (*name).to_owned()))
    }

    #[test]
    fn a_mistyped_name_comes_with_the_nearest_setting() {
        assert_eq!(
            unknown(&["QUEEN_DATADIR", "QUEEN_data_dir", "QUEEN_EPHEMERAL_LEASE_SECONDS"]),
            [
                UnknownName { name: "QUEEN_DATADIR".into(), nearest: Some("QUEEN_DATA_DIR") },
                UnknownName { name: "QUEEN_data_dir".into(), nearest: Some("QUEEN_DATA_DIR") },
                UnknownName { name: "QUEEN_EPHEMERAL_LEASE_SECONDS".into(), nearest: Some("QUEEN_EPHEMERAL_LEASE_S") },
            ]
        );
    }

    #[test]
    fn a_name_unlike_any_setting_is_reported_without_a_suggestion() {
        assert_eq!(unknown(&["QUEEN_XYZZY_PLUGH"])[0].nearest, None);
    }

    #[test]
    fn settings_and_unrelated_variables_are_ignored() {
        assert_eq!(unknown(&["QUEEN_DATA_DIR", "QUEEN_CA_FILE", "QUEEN_COMMIT", "PATH", "HOST", "BEE_QUEEN_X"]), []);
    }
}
