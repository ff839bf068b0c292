//! The command line: four flags and nothing else, since every setting is an environment variable.
//!
//! Called by `main`, once.

use std::ffi::OsString;

use queen_wire::pem::HIDDEN;

use crate::settings;

/// What the command line asks for.
#[derive(Debug, PartialEq, Eq)]
pub enum Command {
    /// Run the broker.
    Serve,
    /// Print the effective settings, or what is wrong with them.
    CheckConfig,
    /// Print the usage and all settings.
    Help,
    /// Print the table of settings for the reference.
    HelpMarkdown,
    /// Print name and version.
    Version,
}

/// An unknown argument.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown argument {:?}; use --help, --version or --check-config; settings are environment variables", self.shown())]
pub struct UnknownArgument(pub OsString);

impl UnknownArgument {
    /// The argument without a value that may be a secret. A short number is none.
    fn shown(&self) -> String {
        let argument = settings::redacted(&self.0.to_string_lossy());
        match argument.split_once('=') {
            Some((name, value)) if value.parse::<u16>().is_err() => format!("{name}={HIDDEN}"),
            _ => argument,
        }
    }
}

/// Parses the arguments, without the program's own name. Of several, the first that is not `--check-config` decides, so
/// that `--check-config --help` prints the help.
///
/// # Errors
/// The first unknown argument.
pub fn parse(arguments: impl Iterator<Item = OsString>) -> Result<Command, UnknownArgument> {
    let mut command = Command::Serve;
    for argument in arguments {
        let asked = match argument.to_str() {
            Some("--help" | "-h") => Command::Help,
            Some("--help-markdown") => Command::HelpMarkdown,
            Some("--version" | "-V") => Command::Version,
            Some("--check-config") => Command::CheckConfig,
            _ => return Err(UnknownArgument(argument)),
        };
        if matches!(command, Command::Serve | Command::CheckConfig) {
            command = asked;
        }
    }
    Ok(command)
}

/// What `--version` prints.
#[must_use]
pub fn version() -> String {
    let commit = option_env!("QUEEN_COMMIT").map(|commit| format!(" ({commit})")).unwrap_or_default();
    format!("queen {}{commit}\n", env!("CARGO_PKG_VERSION"))
}

/// What `--help` prints.
#[must_use]
pub fn help() -> String {
    format!(
        "\
queen {version}: a message broker, one pinned executor per core

Usage: queen [--check-config | --help | --version]

  --check-config   print the effective settings and exit 0, or what is wrong and exit 2
  --help-markdown  print the settings below as a table in Markdown
  --help, --version

Without an argument, the broker serves until SIGTERM or SIGINT. A second signal ends it at once.
Exit codes: 0 after a clean stop, 2 for a wrong configuration (also a port or a data directory
that another process uses), 1 for anything else.

Settings are environment variables. An empty one counts as unset, except for a previous secret,
which must not be empty.

{settings}",
        version = env!("CARGO_PKG_VERSION"),
        settings = settings::help(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(arguments: &[&str]) -> Result<Command, UnknownArgument> {
        parse(arguments.iter().map(OsString::from))
    }

    #[test]
    fn no_argument_serves() {
        assert_eq!(parsed(&[]), Ok(Command::Serve));
    }

    #[test]
    fn each_word_is_its_command() {
        assert_eq!(parsed(&["--check-config"]), Ok(Command::CheckConfig));
        assert_eq!(parsed(&["--help"]), Ok(Command::Help));
        assert_eq!(parsed(&["-h"]), Ok(Command::Help));
        assert_eq!(parsed(&["--help-markdown"]), Ok(Command::HelpMarkdown));
        assert_eq!(parsed(&["--version"]), Ok(Command::Version));
        assert_eq!(parsed(&["-V"]), Ok(Command::Version));
    }

    #[test]
    fn help_wins_over_check_config_in_either_order() {
        assert_eq!(parsed(&["--help", "--check-config"]), Ok(Command::Help));
        assert_eq!(parsed(&["--check-config", "--help"]), Ok(Command::Help));
    }

    #[test]
    fn an_unknown_argument_is_named_wherever_it_stands() {
        for arguments in [&["--port=1"][..], &["--help", "--port=1"]] {
            assert_eq!(parsed(arguments), Err(UnknownArgument("--port=1".into())));
        }
    }
}
