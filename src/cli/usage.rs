//! What is wrong with a command line, in words that repeat no secret that was given by mistake.

use std::ffi::{OsStr, OsString};

use clap::error::{ContextKind, ContextValue, ErrorKind};
use queen_operator::output::safe;
use queen_wire::pem::HIDDEN;

use crate::settings::{self, BadKafkaFlag};

/// How a JSON Web Token begins: `{"` in base64.
const TOKEN_START: &str = "eyJ";

/// What is wrong with a command line.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum UsageError {
    /// An unknown argument.
    #[error("unknown argument {:?}; use --help, --version or --check-config; settings are environment variables", shown(.0))]
    Unknown(OsString),
    /// An unknown argument, and the command that it looks like.
    #[error("unknown argument {:?}; did you mean `queen {}`? --help lists the commands", shown(.0), .1)]
    Misspelt(OsString, String),
    /// A word that other programs take for serving.
    #[error("unknown argument {0:?}; `queen` serves without a command, and --help lists the commands")]
    Serve(OsString),
    /// `--kafka` has no value, or is repeated.
    #[error("--kafka takes one address, as in --kafka localhost:9092")]
    KafkaCount,
    /// `backup` has no directory, or more than that.
    #[error("backup takes one directory, as in: queen backup /backups/queen")]
    Backup,
    /// `--kafka` has a wrong value.
    #[error(transparent)]
    Kafka(#[from] BadKafkaFlag),
    /// The arguments of `check` are wrong, which a monitoring system has to hear in its own way.
    #[error("{0}")]
    Check(String),
    /// The arguments of another command are wrong.
    #[error("{0}")]
    Command(String),
}

impl UsageError {
    /// clap's error about the arguments of a command.
    pub(super) fn of_command(command: &OsStr, error: &clap::Error) -> Self {
        if command == "backup"
            && matches!(error.kind(), ErrorKind::MissingRequiredArgument | ErrorKind::UnknownArgument)
        {
            return Self::Backup;
        }
        let mut text = error.to_string();
        for kind in [ContextKind::InvalidArg, ContextKind::InvalidValue, ContextKind::InvalidSubcommand] {
            if let Some(ContextValue::String(given)) = error.get(kind) {
                text = text.replace(given, &safe(&shown(given.as_ref())));
            }
        }
        let lines: Vec<_> = text.trim_start_matches("error: ").lines().map(safe).collect();
        if command == "check" { Self::Check(lines.join("\n")) } else { Self::Command(lines.join("\n")) }
    }

    /// Names the command that an unknown argument looks like, if there is one.
    pub(super) fn with_suggestion(self, tree: clap::Command) -> Self {
        let Self::Unknown(word) = self else { return self };
        if matches!(word.to_str(), Some("serve" | "server" | "start" | "run")) {
            return Self::Serve(word);
        }
        let error = tree.try_get_matches_from([OsStr::new("queen"), &word]).err();
        // The most similar one is last.
        match error.as_ref().and_then(|error| error.get(ContextKind::SuggestedSubcommand)) {
            Some(ContextValue::Strings(names)) if !names.is_empty() => {
                Self::Misspelt(word, names[names.len() - 1].clone())
            }
            _ => Self::Unknown(word),
        }
    }
}

/// An argument without a value that may be a secret. A short number is none.
fn shown(argument: &OsStr) -> String {
    let argument = settings::redacted(&argument.to_string_lossy());
    match argument.split_once('=') {
        Some((name, value)) if value.parse::<u16>().is_err() && !name.contains(TOKEN_START) => {
            format!("{name}={HIDDEN}")
        }
        _ if argument.contains(TOKEN_START) => HIDDEN.to_owned(),
        _ => argument,
    }
}
