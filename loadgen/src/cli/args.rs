//! The command line, as clap parses it.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};

use super::settings::Settings;

/// The end of the help. A line that begins with two spaces is a row of a table.
pub const AFTER_HELP: &str = "\
Scenarios:
  push           pushes only
  pop            pops from a queue that is kept filled
  push-pop       some connections push, others pop; timed from end to end
  request-reply  a request to a worker and its reply; with --style pipelined, as Queen's clients make it
  fan-out        one producer, and consumer groups that each receive every message
  parked         idle long polls, then a push to each
  churn          request-reply with a new inbox for every request
  mixed          push-pop, request-reply and fan-out together
  durable-push   pushes to durable queues, whose messages are then read back and checked
  durable-pop    pops from a backlog of durable messages
  durable-pipe   durable pushes to waiting pops, one message in flight for each of --pairs
  jobs           --connections workers pop with a lease, take --work for each message, and acknowledge

A scenario can also be a .toml file. Its keys have the names of the flags (scenario = \"push-pop\", rate = 1000), and
its limits go under [limits]. Flags override the file. A flag or key that the scenario does not use is named in the report.

With several brokers, connections are spread over them and move on when one fails. What has failed is retried, and judged
by what its protocol promises.

A run uses only queues of its own, named lg-..., and removes them afterwards. A token needs the role read-write. Only an
admin may delete durable queues: without that role they are emptied and named.

QUEEN_IO chooses what it waits for sockets with: io_uring, epoll, or auto (the default), which falls back to epoll.

Exit codes:
  0    the run passed
  1    a check failed or a limit was exceeded
  2    the run was not possible: invalid input, an unreachable target, or a login or right that is refused
  130  the run was interrupted, and what it had measured passed (143 after SIGTERM)";

/// Generates load on a message broker, measures its latency, and checks what arrives for losses, duplicates and
/// changes
#[derive(Debug, Parser)]
#[command(name = "loadgen", version = super::COMMIT, args_conflicts_with_subcommands = true)]
#[command(arg_required_else_help = true, after_help = AFTER_HELP, disable_help_subcommand = true, max_term_width = 120)]
pub struct Cli {
    /// The subcommand; without one, a scenario is run.
    #[command(subcommand)]
    pub command: Option<Command>,
    /// The arguments of a run.
    #[command(flatten)]
    pub run: RunArgs,
}

/// The subcommands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Plots several --json reports in one chart, and latency over rate for those of --ramp
    Plot(PlotArgs),
    /// Runs SLA files, and reports which limits were exceeded and by how much
    Sla(Box<SlaArgs>),
    /// Prints the manual page
    #[command(hide = true)]
    Man,
    /// Prints the completions for a shell
    #[command(hide = true)]
    Completions {
        /// The shell
        shell: clap_complete::Shell,
    },
}

/// `loadgen SCENARIO`.
#[derive(Args, Debug)]
pub struct RunArgs {
    /// The scenario to run, or a .toml file; see below
    pub scenario: Option<String>,
    /// The settings of the run.
    #[command(flatten)]
    pub settings: Settings,
    /// Reads the limits from an SLA file
    #[arg(long, value_name = "FILE")]
    pub sla: Option<PathBuf>,
    /// Searches for the highest rate that stays within the limits: doubles --rate, then bisects. A rate that fails is
    /// tried twice
    #[arg(long, conflicts_with = "closed")]
    pub ramp: bool,
    /// Writes the report as JSON to this file (- for stdout)
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
    /// Writes the latency distribution in HdrHistogram's percentile format (.hgrm), in milliseconds
    #[arg(long, value_name = "FILE")]
    pub hdr: Option<PathBuf>,
    /// Writes the plot to this file [default: loadgen-SCENARIO.svg]
    #[arg(long, value_name = "FILE.svg")]
    pub plot: Option<PathBuf>,
    /// How the run is monitored.
    #[command(flatten)]
    pub watch: WatchArgs,
}

/// How a run is monitored.
#[derive(Args, Debug)]
pub struct WatchArgs {
    /// The process of the server, or several with commas [default: the local process that listens at the target]
    #[arg(long, value_name = "PID", value_delimiter = ',')]
    pub server_pid: Vec<u32>,
    /// The postmaster process of the server's PostgreSQL, whose CPU time is then reported as well
    #[arg(long, value_name = "PID")]
    pub postgres_pid: Option<u32>,
    /// Shows no progress
    #[arg(long)]
    pub quiet: bool,
}

/// `loadgen plot`.
#[derive(Args, Debug)]
pub struct PlotArgs {
    /// Reports written by --json; the legend shows their file names
    #[arg(required = true, value_name = "REPORT.json")]
    pub reports: Vec<PathBuf>,
    /// The file to write
    #[arg(short, long, value_name = "FILE.svg", default_value = "loadgen.svg")]
    pub out: PathBuf,
}

/// `loadgen sla`.
#[derive(Args, Debug)]
pub struct SlaArgs {
    /// SLA files
    #[arg(required = true, value_name = "FILE.toml")]
    pub files: Vec<PathBuf>,
    /// Settings that override the files.
    #[command(flatten)]
    pub settings: Settings,
    /// Relaxes the limits on latency, CPU time and rate by this factor, for shared machines
    #[arg(long, value_name = "F", default_value = "1", value_parser = factor)]
    pub limits_factor: f64,
    /// How the runs are monitored.
    #[command(flatten)]
    pub watch: WatchArgs,
}

fn factor(text: &str) -> Result<f64, String> {
    let factor = text.parse().ok().filter(|factor: &f64| factor.is_finite() && *factor >= 1.0);
    factor.ok_or_else(|| "the factor must be a number of at least 1".into())
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_command_line_definition_is_valid() {
        Cli::command().debug_assert();
    }
}
