//! What the programs say about themselves: version, help and manual.

use std::fmt::Write as _;

use queen_operator::manual::{self, Section};

use super::tree;
use crate::settings::{self, Program};

const SERVING: &str = "\
Without an argument, the broker serves until SIGTERM or SIGINT. A second signal ends it at once.";

const SETTINGS: &str = "\
Settings are environment variables. An empty one counts as unset, except for a previous secret,
which must not be empty. A size or a duration may have a unit, as in 64MiB or 30s.";

const EXIT_CODES: &[(&str, &str)] = &[
    ("0", "The broker stopped cleanly, or the command did what was asked."),
    ("1", "Anything else, also a question that was not answered with yes."),
    ("2", "A wrong command line or configuration, also a port or a data directory that another process uses."),
];

const FILES: &[(&str, &str)] = &[
    ("/etc/queen/queen.env", "The settings of the systemd service. Only systemd reads this file."),
    ("/etc/queen/queen-kafka.env", "The same for the service queen-kafka."),
    ("/usr/share/doc/queen", "The manual."),
    ("/var/lib/queen", "The data directory of the systemd service."),
    ("QUEEN_DATA_DIR/queen.db", "The embedded store. Do not copy it while a broker runs: use queen backup."),
    ("QUEEN_DATA_DIR/bodies/", "The large messages of the embedded store."),
];

/// What `--version` prints.
#[must_use]
pub fn version(program: Program) -> String {
    let commit = option_env!("QUEEN_COMMIT").map(|commit| format!(" ({commit})")).unwrap_or_default();
    format!("{program} {}{commit}{}\n", env!("CARGO_PKG_VERSION"), queen_runtime::RUNTIME.suffix())
}

/// What `--help` prints.
#[must_use]
pub fn help() -> String {
    let mut commands = String::new();
    for command in tree().get_subcommands() {
        let about = command.get_about().map(ToString::to_string).unwrap_or_default();
        writeln!(commands, "  {:<12} {about}", command.get_name()).expect("a string takes everything");
    }
    format!(
        "\
queen {version}: a message broker, one pinned executor per core

Usage: queen COMMAND [ARGUMENTS]
       queen [--kafka HOST:PORT] [--check-config | --help | --version]

Commands:
{commands}
queen COMMAND --help says more. Commands call the broker at QUEEN_URL (http://localhost:6632).

Options of the broker:
  --kafka HOST:PORT
                   serve Kafka's clients too, which reach this broker at HOST:PORT. The port is open
                   on loopback only if HOST is loopback, such as localhost. New topics get 8
                   partitions, unless QUEEN_KAFKA_DEFAULT_PARTITIONS is set
  --check-config   print the effective settings and exit 0, or what is wrong and exit 2
  --help-markdown  print the settings below as a table in Markdown
  --help, --version

{SERVING}
Exit codes: 0 after a clean stop, 2 for a wrong configuration (also a port or a data directory
that another process uses), 1 for anything else.

{SETTINGS}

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

Settings are environment variables. A blank one counts as unset. A size or a duration may have a unit,
as in 64MiB or 30s.

{settings}",
        version = env!("CARGO_PKG_VERSION"),
        settings = settings::help(Program::Facade),
    )
}

/// What `queen man` prints.
#[must_use]
pub fn manual() -> String {
    let settings = settings::help(Program::Broker);
    // Each has a line with its name and default, and one with its meaning.
    let lines: Vec<_> = settings.lines().map(str::trim).collect();
    let settings: Vec<_> = lines.as_chunks().0.iter().map(|&[name, meaning]| (name, meaning)).collect();
    let description = format!(
        "Queen is a message broker with one pinned executor per core. It serves ephemeral and durable queues over \
         HTTP, to Kafka's clients and to Rembus components.\n\n{SERVING}\n\nWith a command, queen is the operator's \
         tool. It prints a table on a terminal and JSON in a pipe, and asks before it destroys anything."
    );
    let checks =
        "queen check has the exit codes of monitoring plugins instead: 0 OK, 1 warning, 2 critical, 3 unknown.";
    let sections = [
        Section { title: "SETTINGS", text: SETTINGS, items: &settings },
        Section { title: "FILES", text: "", items: FILES },
        Section { title: "EXIT STATUS", text: checks, items: EXIT_CODES },
    ];
    manual::page(tree(), env!("CARGO_PKG_VERSION"), &description, &sections)
}
