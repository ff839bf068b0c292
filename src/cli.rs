//! The command line: a few flags, since every setting is an environment variable.
//!
//! clap reads it. The texts are our own, because scripts rely on them, and clap's would repeat a secret that was given by
//! mistake. Called at boot, once.

use std::{
    ffi::{OsStr, OsString},
    path::{Path, PathBuf},
};

use clap::{Arg, ArgAction, ArgMatches, error::ErrorKind, value_parser};
use queen_wire::pem::HIDDEN;

use crate::settings::{self, BadKafkaFlag, KafkaFlag, Program};

/// What the command line asks for.
#[derive(Debug, PartialEq, Eq)]
pub enum Command {
    /// Serve.
    Serve {
        /// `--kafka`
        kafka: Option<KafkaFlag>,
    },
    /// Print the effective settings, or what is wrong with them.
    CheckConfig {
        /// `--kafka`
        kafka: Option<KafkaFlag>,
    },
    /// Copy the embedded store.
    Backup {
        /// The directory for the copy.
        to: PathBuf,
    },
    /// Print the usage and all settings.
    Help,
    /// Print the table of settings for the reference.
    HelpMarkdown,
    /// Print name and version.
    Version,
}

/// What is wrong with a command line.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum UsageError {
    /// An unknown argument.
    #[error("unknown argument {:?}; use --help, --version or --check-config; settings are environment variables", shown(.0))]
    Unknown(OsString),
    /// `--kafka` has no value, or is repeated.
    #[error("--kafka takes one address, as in --kafka localhost:9092")]
    KafkaCount,
    /// `backup` has no directory, or more than that.
    #[error("backup takes one directory, as in: queen backup /backups/queen")]
    Backup,
    /// `--kafka` has a wrong value.
    #[error(transparent)]
    Kafka(#[from] BadKafkaFlag),
}

/// An argument without a value that may be a secret. A short number is none.
fn shown(argument: &OsStr) -> String {
    let argument = settings::redacted(&argument.to_string_lossy());
    match argument.split_once('=') {
        Some((name, value)) if value.parse::<u16>().is_err() => format!("{name}={HIDDEN}"),
        _ => argument,
    }
}

/// Which program a command line asks for, and the arguments for that.
pub fn program(mut line: impl Iterator<Item = OsString>) -> (Program, Vec<OsString>) {
    let is_link = line.next().is_some_and(|path| Path::new(&path).ends_with(Program::Facade.to_string()));
    let mut arguments = line.peekable();
    let is_facade = arguments.next_if(|first| first == "kafka").is_some() || is_link;
    (if is_facade { Program::Facade } else { Program::Broker }, arguments.collect())
}

fn grammar() -> clap::Command {
    // Unlike clap's own flags, these may be repeated and remember where they stood first.
    let flag = |name| Arg::new(name).long(name).action(ArgAction::Append).num_args(0).default_missing_value("");
    clap::Command::new("queen").no_binary_name(true).disable_help_flag(true).args([
        Arg::new("kafka").long("kafka").value_parser(value_parser!(OsString)),
        flag("check-config"),
        flag("help").short('h'),
        flag("help-markdown"),
        flag("version").short('V'),
    ])
}

/// What clap makes of the arguments, or the first one that it does not know.
fn matches(arguments: &[OsString]) -> Result<ArgMatches, UsageError> {
    // clap's error has only a part of such an argument.
    let has_unknown = |arguments: &[OsString]| {
        let error = grammar().try_get_matches_from(arguments).err();
        error.is_some_and(|error| matches!(error.kind(), ErrorKind::UnknownArgument | ErrorKind::TooManyValues))
    };
    grammar().try_get_matches_from(arguments).map_err(|_| {
        let unknown = (0..arguments.len()).find(|&last| has_unknown(&arguments[..=last]));
        unknown.map_or(UsageError::KafkaCount, |at| UsageError::Unknown(arguments[at].clone()))
    })
}

/// Parses the arguments, without the program's own name. The first flag that only prints a text decides, so that
/// `--check-config --help` prints the help.
///
/// # Errors
/// The first argument that is unknown, or a wrong `--kafka`.
pub fn parse(arguments: impl Iterator<Item = OsString>) -> Result<Command, UsageError> {
    match arguments.collect::<Vec<_>>().as_slice() {
        [command, rest @ ..] if command == "backup" => parse_backup(rest),
        flags => parse_flags(flags),
    }
}

fn parse_backup(arguments: &[OsString]) -> Result<Command, UsageError> {
    match arguments {
        _ if arguments.iter().any(|flag| flag == "--help" || flag == "-h") => Ok(Command::Help),
        [to] if !to.is_empty() && !to.as_encoded_bytes().starts_with(b"-") => Ok(Command::Backup { to: to.into() }),
        _ => Err(UsageError::Backup),
    }
}

fn parse_flags(arguments: &[OsString]) -> Result<Command, UsageError> {
    let matches = matches(arguments)?;
    let kafka =
        matches.get_one::<OsString>("kafka").map(|text| KafkaFlag::parse(&text.to_string_lossy())).transpose()?;
    let texts = [("help", Command::Help), ("help-markdown", Command::HelpMarkdown), ("version", Command::Version)];
    let given = texts.into_iter().filter_map(|(name, command)| Some((matches.index_of(name)?, command)));
    Ok(match given.min_by_key(|(index, _)| *index) {
        Some((_, command)) => command,
        None if matches.contains_id("check-config") => Command::CheckConfig { kafka },
        None => Command::Serve { kafka },
    })
}

/// The same for the facade, which has no `--kafka`.
///
/// # Errors
/// The first argument that is unknown.
pub fn parse_for_facade(arguments: Vec<OsString>) -> Result<Command, UsageError> {
    match arguments.iter().find(|argument| argument.to_string_lossy().starts_with("--kafka")) {
        Some(flag) => Err(UsageError::Unknown(flag.clone())),
        None => parse_flags(&arguments),
    }
}

/// What `--version` prints.
#[must_use]
pub fn version(program: Program) -> String {
    let commit = option_env!("QUEEN_COMMIT").map(|commit| format!(" ({commit})")).unwrap_or_default();
    format!("{program} {}{commit}{}\n", env!("CARGO_PKG_VERSION"), queen_runtime::RUNTIME.suffix())
}

/// What `--help` prints.
#[must_use]
pub fn help() -> String {
    format!(
        "\
queen {version}: a message broker, one pinned executor per core

Usage: queen [--kafka HOST:PORT] [--check-config | --help | --version]
       queen kafka [--check-config | --help | --version]
       queen backup DIR

  backup DIR       copy the embedded store in QUEEN_DATA_DIR to DIR, also while a broker serves. An
                   earlier backup in DIR is brought up to date
  kafka            run the facade queen-kafka instead of the broker
  --kafka HOST:PORT
                   serve Kafka's clients too, which reach this broker at HOST:PORT. The port is open
                   on loopback only if HOST is loopback, such as localhost. New topics get 8
                   partitions, unless QUEEN_KAFKA_DEFAULT_PARTITIONS is set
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
        settings = settings::help(Program::Broker),
    )
}

/// What `--help` prints for the facade.
#[must_use]
pub fn facade_help() -> String {
    format!(
        "\
queen-kafka {version}: serves Kafka's clients in front of a Queen, which it calls over HTTP

Usage: queen-kafka [--check-config | --help | --version]

  --check-config   print the effective settings and exit 0, or what is wrong and exit 2
  --help-markdown  print the settings below as a table in Markdown
  --help, --version

Without an argument, the facade serves until SIGTERM or SIGINT. A second signal ends it at once.
It needs QUEEN_KAFKA_ADVERTISED_ADDR, and QUEEN_URL unless Queen is on localhost:6632:

  QUEEN_KAFKA_ADVERTISED_ADDR=localhost:9092 queen-kafka

Exit codes: 0 after a clean stop, 2 for a wrong configuration (also a port or a node id that
another process uses), 1 for anything else.

Settings are environment variables. A blank one counts as unset.

{settings}",
        version = env!("CARGO_PKG_VERSION"),
        settings = settings::help(Program::Facade),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(arguments: &[&str]) -> Result<Command, UsageError> {
        parse(arguments.iter().map(OsString::from))
    }

    #[test]
    fn no_argument_serves() {
        assert_eq!(parsed(&[]), Ok(Command::Serve { kafka: None }));
    }

    #[test]
    fn each_word_is_its_command() {
        assert_eq!(parsed(&["--check-config"]), Ok(Command::CheckConfig { kafka: None }));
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
            assert_eq!(parsed(arguments), Err(UsageError::Unknown("--port=1".into())));
        }
        for argument in ["--help=1", "--check", "serve", "-x", "-", ""] {
            assert_eq!(parsed(&["--kafka", "a:1", argument, "-y"]), Err(UsageError::Unknown(argument.into())));
        }
    }

    #[test]
    fn of_several_flags_that_print_a_text_the_first_decides() {
        assert_eq!(parsed(&["--version", "--help", "--version"]), Ok(Command::Version));
        assert_eq!(parsed(&["--check-config", "--check-config", "-h", "-V"]), Ok(Command::Help));
    }

    #[test]
    fn the_facade_is_called_by_a_word_or_by_the_name_of_a_link() {
        for (line, expected, rest) in [
            (&["/bin/queen", "kafka", "-h"][..], Program::Facade, 1),
            (&["/bin/queen-kafka", "-h"], Program::Facade, 1),
            (&["/queen-kafka/queen"], Program::Broker, 0),
            (&["queen", "--kafka", "kafka"], Program::Broker, 2),
            (&[], Program::Broker, 0),
        ] {
            let (found, arguments) = program(line.iter().map(OsString::from));
            assert_eq!((found, arguments.len()), (expected, rest), "{line:?}");
        }
    }

    #[test]
    fn backup_takes_one_directory() {
        assert_eq!(parsed(&["backup", "a b"]), Ok(Command::Backup { to: "a b".into() }));
        assert_eq!(parsed(&["backup", "--help"]), Ok(Command::Help));
        for arguments in [&["backup"][..], &["backup", ""], &["backup", "a", "b"], &["backup", "--all"]] {
            assert_eq!(parsed(arguments), Err(UsageError::Backup));
        }
        assert_eq!(parse_for_facade(vec!["backup".into(), "a".into()]), Err(UsageError::Unknown("backup".into())));
    }

    #[test]
    fn kafka_takes_one_address() {
        let kafka = || KafkaFlag::parse("a:1").ok();
        assert_eq!(parsed(&["--kafka", "a:1"]), Ok(Command::Serve { kafka: kafka() }));
        assert_eq!(parsed(&["--kafka=a:1", "--check-config"]), Ok(Command::CheckConfig { kafka: kafka() }));
        for arguments in [&["--kafka"][..], &["--kafka", "--check-config"], &["--kafka=a:1", "--kafka=a:2"]] {
            assert_eq!(parsed(arguments), Err(UsageError::KafkaCount));
        }
    }
}
