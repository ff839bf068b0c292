//! The flags of a command line without a subcommand. They are few, since every setting is an environment variable.
//!
//! clap reads them. The errors are our own, because scripts rely on their texts.

use std::ffi::OsString;

use clap::{Arg, ArgAction, ArgMatches, error::ErrorKind, value_parser};

use super::UsageError;
use crate::settings::KafkaFlag;

/// What the flags ask for.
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
    /// Print the usage and all settings.
    Help,
    /// Print the table of settings for the reference.
    HelpMarkdown,
    /// Print name and version.
    Version,
}

/// Unlike clap's own flags, such a one may be repeated and remembers where it stood first.
fn flag(name: &'static str) -> Arg {
    Arg::new(name).long(name).action(ArgAction::Append).num_args(0).default_missing_value("")
}

/// The flags that both programs have, but for `--help`.
pub(super) fn common() -> [Arg; 3] {
    [
        flag("check-config").help("Print the effective settings and exit 0, or what is wrong and exit 2"),
        flag("help-markdown").help("Print the settings as a table in Markdown"),
        flag("version").short('V').help("Print the version"),
    ]
}

/// The flag that only the broker has.
pub(super) fn kafka() -> Arg {
    Arg::new("kafka").long("kafka").value_name("HOST:PORT").value_parser(value_parser!(OsString)).help(
        "Serve Kafka's clients too, which reach this broker at HOST:PORT. The port is open on loopback only if HOST is \
         loopback, such as localhost. New topics get 8 partitions, unless QUEEN_KAFKA_DEFAULT_PARTITIONS is set",
    )
}

fn grammar() -> clap::Command {
    let grammar = clap::Command::new("queen").no_binary_name(true).disable_help_flag(true);
    grammar.arg(kafka()).args(common()).arg(flag("help").short('h'))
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
pub(super) fn parse(arguments: &[OsString]) -> Result<Command, UsageError> {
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
        None => parse(&arguments),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(arguments: &[&str]) -> Result<Command, UsageError> {
        parse(&arguments.iter().map(OsString::from).collect::<Vec<_>>())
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
    fn kafka_takes_one_address() {
        let kafka = || KafkaFlag::parse("a:1").ok();
        assert_eq!(parsed(&["--kafka", "a:1"]), Ok(Command::Serve { kafka: kafka() }));
        assert_eq!(parsed(&["--kafka=a:1", "--check-config"]), Ok(Command::CheckConfig { kafka: kafka() }));
        for arguments in [&["--kafka"][..], &["--kafka", "--check-config"], &["--kafka=a:1", "--kafka=a:2"]] {
            assert_eq!(parsed(arguments), Err(UsageError::KafkaCount));
        }
    }
}
