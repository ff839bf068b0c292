//! The operator's commands: they call a broker over HTTP, and print for people or programs.
//!
//! The program mounts [`commands`] in its tree, and hands what clap has matched to [`run`]. Each family of commands has a
//! module. They reach the broker through `client`, and the user through [`output`].
//!
//! Nothing here depends on the broker's own crates, so that it compiles beside them.

mod acl;
mod check;
mod client;
mod completions;
mod dlq;
mod error;
mod group;
mod lock;
pub mod manual;
mod members;
mod message;
pub mod output;
mod queue;
mod slow;
mod status;
mod switches;
mod timer;
mod typed;
mod user;

use std::{ffi::OsString, process::ExitCode};

use clap::{Arg, ArgMatches, Args as _, FromArgMatches as _, Subcommand as _};
use serde_json::Value;

pub use self::{check::refuse as refuse_check, completions::Shell};
use self::{
    client::Client,
    error::{Error, Result},
    output::{Format, FormatArgs},
};

/// The heading of the options that all commands take.
const SHARED_HEADING: &str = "Common options";

/// Each has its texts where it is defined.
#[derive(Debug, clap::Subcommand)]
enum Command {
    Status(status::Status),
    #[command(subcommand)]
    Queue(queue::Command),
    Push(message::Push),
    Pop(message::Pop),
    Tail(message::Tail),
    #[command(subcommand)]
    Group(group::Command),
    #[command(subcommand)]
    Dlq(dlq::Command),
    #[command(subcommand)]
    Timer(timer::Command),
    #[command(subcommand)]
    Lock(lock::Command),
    #[command(subcommand)]
    User(user::Command),
    #[command(subcommand)]
    Acl(acl::Command),
    Maintenance(switches::Maintenance),
    Features(switches::Features),
    #[command(subcommand)]
    Check(check::Command),
    Slow(slow::Slow),
}

/// What every command works with.
struct Context {
    client: Client,
    format: Format,
}

impl Context {
    /// Prints a result: the document for programs, or the text for people.
    fn report(&self, document: &Value, text: impl FnOnce() -> String) -> Result {
        Ok(match self.format {
            Format::Json => output::print_json(document),
            Format::Table => output::print(&text()),
        }?)
    }

    /// The same, with one line for people.
    fn say(&self, document: &Value, line: &str) -> Result {
        self.report(document, || format!("{}\n", output::safe(line)))
    }
}

/// Reads a name or an id. An empty one comes from a script's unset variable, and no route could address it.
fn not_empty(text: &str) -> std::result::Result<String, &'static str> {
    if text.is_empty() { Err("it must not be empty") } else { Ok(text.to_owned()) }
}

fn shared_options() -> Vec<Arg> {
    let holder = FormatArgs::augment_args(client::Options::augment_args(clap::Command::new("shared")));
    holder.get_arguments().map(|option| option.clone().help_heading(SHARED_HEADING)).collect()
}

/// The commands that call a broker.
#[must_use]
pub fn commands() -> Vec<clap::Command> {
    let (holder, shared) = (Command::augment_subcommands(clap::Command::new("commands")), shared_options());
    holder.get_subcommands().map(|command| command.clone().args(&shared)).collect()
}

/// How many arguments at the start are options that all these commands take, or their values.
#[must_use]
pub fn leading_options(arguments: &[OsString]) -> usize {
    let shared = shared_options();
    let is_option = |name: &str| {
        shared.iter().any(|option| {
            name.strip_prefix("--") == option.get_long()
                || option.get_short().is_some_and(|short| name == format!("-{short}"))
        })
    };
    let mut count = 0;
    while let Some(argument) = arguments.get(count).and_then(|argument| argument.to_str()) {
        match argument.split_once('=') {
            Some((name, _)) if is_option(name) => count += 1,
            None if is_option(argument) => count += 2,
            _ => break,
        }
    }
    count
}

/// Runs the subcommand of these matches, which is one of [`commands`], and reports its failure on stderr.
///
/// # Panics
/// If it is none of them.
pub fn run(matches: &ArgMatches) -> ExitCode {
    let matched = "clap has matched one of the commands";
    let (_, own) = matches.subcommand().expect(matched);
    let format = FormatArgs::from_arg_matches(own).expect(matched);
    let client = Client::new(&client::Options::from_arg_matches(own).expect(matched));
    let outcome = match Command::from_arg_matches(matches).expect(matched) {
        Command::Check(check) => return check.run(client, format.output),
        command => client.and_then(|client| command.run(&Context { client, format: format.format() })),
    };
    let Err(error) = outcome else { return ExitCode::SUCCESS };
    output::note(&error.to_string());
    ExitCode::from(if matches!(error, Error::Usage(_)) { 2 } else { 1 })
}

impl Command {
    fn run(self, context: &Context) -> Result {
        let has_tenant = match &self {
            Self::Status(_) | Self::Maintenance(_) | Self::Features(_) | Self::Slow(_) => false,
            Self::Timer(command) => command.has_tenant(),
            _ => true,
        };
        if has_tenant {
            context.client.check_tenant()?;
        }
        match self {
            Self::Status(status) => status.run(context),
            Self::Queue(command) => command.run(context),
            Self::Push(push) => push.run(context),
            Self::Pop(pop) => pop.run(context),
            Self::Tail(tail) => tail.run(context),
            Self::Group(command) => command.run(context),
            Self::Dlq(command) => command.run(context),
            Self::Timer(command) => command.run(context),
            Self::Lock(command) => command.run(context),
            Self::User(command) => command.run(context),
            Self::Acl(command) => command.run(context),
            Self::Maintenance(maintenance) => maintenance.run(context),
            Self::Features(features) => features.run(context),
            Self::Slow(slow) => slow.run(context),
            Self::Check(_) => unreachable!("a check reports in its own way"),
        }
    }
}
