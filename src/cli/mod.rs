//! The command line. Its one tree of commands is also the source of the help, the completions and the manual.
//!
//! The commands that call a broker are in `queen_operator`. Those that read the broker's settings are mounted here.

mod flags;
mod texts;
mod usage;

use std::{ffi::OsString, path::Path};

use clap::{ArgMatches, FromArgMatches as _, Subcommand as _};
use queen_operator::Shell;

pub use self::{
    flags::{Command, parse_for_facade},
    texts::{facade_help, help, manual, version},
    usage::UsageError,
};
use crate::{backup, doctor, restore, settings::Program, tier, token};

/// What a command line of `queen` asks for.
#[derive(Debug, PartialEq, Eq)]
pub enum Invocation {
    /// It has no subcommand.
    Flags(Command),
    /// A command that works on this machine.
    Local(Local),
    /// A command that calls a broker.
    Operator(ArgMatches),
    /// This help of a command.
    Help(String),
}

/// The commands that work on this machine. The first five have their texts on their arguments.
#[derive(Debug, PartialEq, Eq, clap::Subcommand)]
pub enum Local {
    Backup(backup::Args),
    Restore(restore::Args),
    Tier(tier::Args),
    Doctor(doctor::Args),
    Token(token::Args),
    /// Print completions for a shell
    ///
    /// For the running bash: source <(queen completions bash)
    Completions {
        /// The shell
        shell: Shell,
    },
    /// Print the manual page, in roff
    ///
    /// To read it: queen man | man -l -
    Man,
}

/// Which program a command line asks for, and the arguments for that.
pub fn program(mut line: impl Iterator<Item = OsString>) -> (Program, Vec<OsString>) {
    let is_link = line.next().is_some_and(|path| Path::new(&path).ends_with(Program::Facade.to_string()));
    let mut arguments = line.peekable();
    let is_facade = arguments.next_if(|first| first == "kafka").is_some() || is_link;
    (if is_facade { Program::Facade } else { Program::Broker }, arguments.collect())
}

/// All commands and flags.
pub fn tree() -> clap::Command {
    let root = clap::Command::new("queen").arg(flags::kafka()).args(flags::common());
    let facade = clap::Command::new("kafka").about("Run the facade queen-kafka instead of the broker").long_about(
        "Run the facade instead of the broker, as the program queen-kafka does. It serves Kafka's clients at \
         QUEEN_KAFKA_ADVERTISED_ADDR, in front of the broker at QUEEN_URL.",
    );
    Local::augment_subcommands(root.subcommands(queen_operator::commands()))
        .subcommand(facade.args(flags::common()))
        .about("message broker, and the commands to operate it")
        .long_about(None)
        .max_term_width(110)
}

/// Parses the arguments of `queen`, without the program's own name.
///
/// # Errors
/// What is wrong with them, in words that repeat no secret.
pub fn parse(mut arguments: Vec<OsString>) -> Result<Invocation, UsageError> {
    if arguments.is_empty() {
        return Ok(Invocation::Flags(Command::Serve { kafka: None }));
    }
    if arguments == ["help"] {
        return Ok(Invocation::Flags(Command::Help));
    }
    let tree = tree();
    let is_command = |word: &OsString| word == "help" || (word != "kafka" && tree.find_subcommand(word).is_some());
    let at = queen_operator::leading_options(&arguments);
    if !arguments.get(at).is_some_and(is_command) {
        return flags::parse(&arguments).map(Invocation::Flags).map_err(|wrong| wrong.with_suggestion(tree));
    }
    // `queen --url URL status` means `queen status --url URL`.
    arguments[..=at].rotate_right(1);
    if arguments[0] == "backup" && arguments.iter().any(|argument| argument.is_empty() || argument == "-") {
        return Err(UsageError::Backup);
    }
    let line = [OsString::from("queen")].into_iter().chain(arguments.iter().cloned());
    let invocation = tree.try_get_matches_from(line).and_then(|matches| {
        if matches.subcommand_name().is_some_and(Local::has_subcommand) {
            Local::from_arg_matches(&matches).map(Invocation::Local)
        } else {
            Ok(Invocation::Operator(matches))
        }
    });
    match invocation {
        Ok(invocation) => Ok(invocation),
        Err(error) if error.use_stderr() => Err(UsageError::of_command(&arguments[0], &error)),
        Err(help) => Ok(Invocation::Help(help.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(arguments: &[&str]) -> Result<Invocation, UsageError> {
        parse(arguments.iter().map(OsString::from).collect())
    }

    #[test]
    fn the_tree_is_consistent() {
        tree().debug_assert();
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
        assert!(matches!(parsed(&["backup", "a b"]), Ok(Invocation::Local(Local::Backup(_)))));
        assert!(matches!(parsed(&["backup", "--help"]), Ok(Invocation::Help(_))));
        for arguments in [&["backup"][..], &["backup", ""], &["backup", "a", "b"], &["backup", "--all"]] {
            assert_eq!(parsed(arguments), Err(UsageError::Backup));
        }
        assert_eq!(parse_for_facade(vec!["backup".into(), "a".into()]), Err(UsageError::Unknown("backup".into())));
    }

    #[test]
    fn an_option_of_the_commands_does_not_start_a_broker() {
        assert_eq!(parsed(&["--url", "http://a"]), Err(UsageError::Unknown("--url".into())));
    }
}
