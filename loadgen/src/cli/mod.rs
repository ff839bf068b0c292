//! The command line. It turns flags and files into a [`Plan`](crate::Plan), monitors the run, and turns its
//! [`Outcome`](crate::Outcome) into a report, a table, a plot and a verdict.
//!
//! | modules | subject |
//! |---|---|
//! | `args`, `settings`, `words`, `target`, `access`, `unused` | the input, and the plan that it results in |
//! | `measure`, `progress`, `server` | a run from its start to its report |
//! | `report`, `table`, `plot`, `hgrm`, `machine`, `units`, `manual` | the output |
//! | `limits`, `sla`, `ramp`, `bottleneck`, `caveats` | checks and limits |

mod access;
mod args;
mod bottleneck;
mod caveats;
mod error;
mod hgrm;
mod limits;
mod machine;
mod manual;
mod measure;
mod plot;
mod progress;
mod ramp;
mod report;
mod server;
mod settings;
mod sla;
mod table;
mod target;
mod units;
mod unused;
mod words;

use std::{
    env, fs,
    io::{self, Write as _},
    path::{Path, PathBuf},
    process::ExitCode,
};

use clap::Parser;
use hdrhistogram::Histogram;
use queen_runtime::DriverChoice;

pub use self::settings::Settings;
use self::{
    args::{Cli, Command, PlotArgs, RunArgs, SlaArgs, WatchArgs},
    error::CliError,
    limits::Verdict,
    measure::{Interrupt, Watch, measure},
    report::Report,
    words::Keyword,
};
use crate::plan::{Pacing, Scenario};

/// The commit that this program was built from.
const COMMIT: &str = match option_env!("QUEEN_COMMIT") {
    Some(commit) => commit,
    None => "unknown",
};

/// The command `loadgen`. Its exit code is 0 if the run passed, 1 if a check or a limit failed, and 2 if the run was
/// not possible. A run that passed but was interrupted ends with 128 plus the number of the signal, so that no script
/// takes it for a complete one.
pub fn main() -> ExitCode {
    let outcome = run();
    if let Some(cause) = queen_runtime::fallback_cause() {
        eprintln!("loadgen: used epoll, because {cause}; or set QUEEN_IO=epoll to keep it without this warning");
    }
    match outcome {
        Ok(code) => code,
        Err(CliError::Usage(error)) => {
            // Clap also reports help and version this way. They go to stdout.
            let _ = error.print();
            ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(2))
        }
        Err(error) => {
            eprintln!("loadgen: {error}");
            ExitCode::from(2)
        }
    }
}

fn run() -> Result<ExitCode, CliError> {
    let Cli { command, run } = Cli::try_parse()?;
    choose_driver()?;
    match command {
        None => run_scenario(run),
        Some(Command::Plot(args)) => plot_reports(&args),
        Some(Command::Sla(args)) => run_slas(*args),
        Some(Command::Man) => print(&manual::page()),
        Some(Command::Completions { shell }) => print(&manual::completions(shell)),
    }
}

fn print(text: &[u8]) -> Result<ExitCode, CliError> {
    io::stdout().write_all(text).map(|()| ExitCode::SUCCESS).map_err(CliError::file("stdout"))
}

/// Takes the driver that `QUEEN_IO` names, as the broker does.
fn choose_driver() -> Result<(), CliError> {
    let name = env::var_os("QUEEN_IO").unwrap_or_default().to_string_lossy().into_owned();
    if !name.is_empty() {
        queen_runtime::choose_driver(DriverChoice::named(&name).ok_or(CliError::Driver(name))?);
    }
    Ok(())
}

fn run_scenario(args: RunArgs) -> Result<ExitCode, CliError> {
    let Some(scenario) = &args.scenario else {
        return Err(CliError::Conflict("no scenario given; see loadgen --help".into()));
    };
    let mut settings = args.settings.over(scenario_settings(scenario)?);
    if let Some(path) = &args.sla {
        settings.limits = settings.limits.over(Settings::read(path)?.limits);
    }
    let plan = settings.plan()?;
    let mut unused = unused::of(&settings, &plan);
    // A pipe cannot be read twice.
    if let Some(path) = args.sla.as_deref().filter(|path| path.is_file() && *path != Path::new(scenario)) {
        unused.extend(unused::of_sla_file(path)?);
    }
    if !args.watch.quiet {
        unused.iter().for_each(|unused| eprintln!("loadgen: {unused}"));
    }
    let plot = args.plot.unwrap_or_else(|| PathBuf::from(format!("loadgen-{}.svg", plan.scenario.keyword())));
    let files = Files { json: args.json, hdr: args.hdr, plot };
    files.check_directories()?;
    let watch = watch(args.watch)?;
    let (limits, allowed_failures) = (&settings.limits, settings.allowed_failures());
    let (mut report, latency_ns, verdict) = if args.ramp {
        let Pacing::Open { rate_per_s, .. } = plan.pacing else {
            return Err(CliError::Conflict("--ramp needs an open loop: remove `closed` from the file".into()));
        };
        if limits.is_empty() {
            return Err(CliError::Conflict(
                "--ramp needs limits: pass --sla FILE, or a limit such as --p99 5ms".into(),
            ));
        }
        ramp::ramp(&plan, rate_per_s, limits, &allowed_failures, &watch)?
    } else {
        let (report, latency_ns) = measure(&plan, &watch)?;
        let verdict = limits.verdict(&allowed_failures, &report);
        (report, latency_ns, verdict)
    };
    report.unused = unused;
    files.write(&report, &latency_ns, &verdict)?;
    Ok(exit_code(verdict.passed(), &watch))
}

/// The output files of a run.
struct Files {
    json: Option<PathBuf>,
    hdr: Option<PathBuf>,
    plot: PathBuf,
}

impl Files {
    /// Checks that their directories exist, before the run spends its time.
    fn check_directories(&self) -> Result<(), CliError> {
        let files = [self.json.as_ref(), self.hdr.as_ref(), Some(&self.plot)];
        files.into_iter().flatten().try_for_each(|path| {
            let directory = path.parent().filter(|parent| *parent != Path::new("")).unwrap_or(Path::new("."));
            fs::read_dir(directory).map(drop).map_err(CliError::file(path))
        })
    }

    /// Writes the files, and prints the table and the verdict.
    fn write(&self, report: &Report, latency_ns: &Histogram<u64>, verdict: &Verdict) -> Result<(), CliError> {
        let mut summary = table::table(report);
        if plot::has_latencies(report) {
            write(&self.plot, &plot::svg(&[(report.scenario.clone(), report.clone())])?)?;
            summary += &format!("plot: {}\n", self.plot.display());
        }
        summary += &ramp::conclusion(&report.ramp);
        summary += &format!("{verdict}\n{}", caveats::lines(&report.caveats));
        if let Some(path) = &self.hdr {
            write(path, &hgrm::hgrm(latency_ns))?;
        }
        match &self.json {
            // The JSON goes to stdout alone, so that programs can parse it.
            Some(path) if path == Path::new(STDOUT) => {
                print!("{}", report.to_json());
                eprint!("{summary}");
            }
            Some(path) => {
                write(path, &report.to_json())?;
                print!("{summary}");
            }
            None => print!("{summary}"),
        }
        Ok(())
    }
}

/// The path that means stdout.
const STDOUT: &str = "-";

/// The settings of the positional argument, which is a scenario or a file.
fn scenario_settings(scenario: &str) -> Result<Settings, CliError> {
    let path = Path::new(scenario);
    if scenario.contains('/') || path.extension().is_some_and(|extension| extension == "toml") {
        return Settings::read(path);
    }
    let scenario = Scenario::from_keyword(scenario).map_err(CliError::Scenario)?;
    Ok(Settings { scenario: Some(scenario), ..Settings::default() })
}

fn run_slas(args: SlaArgs) -> Result<ExitCode, CliError> {
    let watch = watch(args.watch)?;
    let passed = sla::sla(&args.files, &args.settings, args.limits_factor, &watch)?;
    Ok(exit_code(passed, &watch))
}

fn plot_reports(args: &PlotArgs) -> Result<ExitCode, CliError> {
    let named = |path: &PathBuf| {
        let name = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        Report::read(path).map(|report| (name, report))
    };
    let reports: Vec<_> = args.reports.iter().map(named).collect::<Result<_, _>>()?;
    write(&args.out, &plot::svg(&reports)?)?;
    println!("plot: {}", args.out.display());
    Ok(ExitCode::SUCCESS)
}

fn watch(args: WatchArgs) -> Result<Watch, CliError> {
    let interrupt = Interrupt::listen().map_err(CliError::Signals)?;
    Ok(Watch { quiet: args.quiet, server_pids: args.server_pid, postgres_pid: args.postgres_pid, interrupt })
}

fn exit_code(passed: bool, watch: &Watch) -> ExitCode {
    match watch.interrupt.signal() {
        _ if !passed => ExitCode::from(1),
        Some(signal) => ExitCode::from(128 + signal),
        None => ExitCode::SUCCESS,
    }
}

fn write(path: &Path, text: &str) -> Result<(), CliError> {
    fs::write(path, text).map_err(CliError::file(path))
}
