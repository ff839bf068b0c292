//! `queen doctor`: finds the host and the broker to examine, and prints the report.
//!
//! The checks are in `queen_doctor`. What no file says is found out here, with the code that the broker's boot uses.

use std::{
    collections::HashMap,
    fmt::Write as _,
    fs::{self, File},
    io::{self, Read as _},
    path::{Path, PathBuf},
    process::ExitCode,
};

use queen_doctor::{Config, Host, Io, Recording, RecordingError, Report, Status, Unreadable, facts};
use queen_fabric::placement::Available;
use queen_operator::output::{self, Format, FormatArgs, Progress, Table, safe};
use queen_runtime::{Driver, DriverChoice, RING_LOCKED_BYTES, RUNTIME};
use queen_store::{DatabaseConfig, restore::BROKER_LOCK_FILE};

use crate::{boot, checks, memory, settings::Settings};

/// The settings that a recording has. None of them is a secret or a name.
const RECORDED_SETTINGS: [&str; 6] = [
    "QUEEN_DATA_CPUS",
    "QUEEN_DATA_SHARDS",
    "QUEEN_MESH_CPU",
    "QUEEN_STORE_CPU",
    "QUEEN_IO",
    "QUEEN_HTTP_MAX_CONNECTIONS",
];

const GROUPS_ROOT: &str = "/sys/fs/cgroup";

/// The namespace of process ids that the kernel starts with. Its number is the same everywhere.
const HOST_PIDS: &str = "pid:[4026531836]";

/// Check this host for what costs latency, and print the commands that fix it
///
/// It looks at cores, hyperthreads, NUMA, interrupts, the governor, C-states, the clock source, limits, io_uring, and
/// how long a sync takes in QUEEN_DATA_DIR. It changes nothing. Without --pid, settings and limits are this shell's.
///
/// Exit codes: 0 nothing to change, 1 a warning, 2 the broker would not start or would lose messages, 3 the host could
/// not be examined.
#[derive(clap::Args, Debug, PartialEq, Eq)]
pub struct Args {
    /// Take settings, CPUs and limits from the running broker with this process id
    #[arg(long, value_name = "PID", conflicts_with = "from")]
    pid: Option<u32>,
    /// Examine a recording, or a directory with copies of /sys and /proc
    #[arg(long, value_name = "PATH", value_hint = clap::ValueHint::AnyPath)]
    from: Option<PathBuf>,
    /// Print what was read instead of the report, for --from or a bug report
    #[arg(long)]
    record: bool,
    #[command(flatten)]
    output: FormatArgs,
}

/// Why there is no report.
#[derive(Debug, thiserror::Error)]
enum DoctorError {
    #[error("{0:?} cannot be read: {1}")]
    File(PathBuf, io::Error),
    #[error("{0:?} is not a recording: {1}")]
    Recording(PathBuf, RecordingError),
    #[error("there is no process {0}: is the broker running?")]
    NoProcess(u32),
    #[error("process {0} cannot be read: {1}; run the doctor with sudo")]
    Process(u32, io::Error),
    #[error("process {0} is not a running broker")]
    NotABroker(u32),
    #[error("the broker's settings cannot be read: {0}")]
    Settings(String),
    #[error("the host's CPUs cannot be read: {0}")]
    Host(#[from] Unreadable),
    #[error("the report cannot be written: {0}")]
    Output(#[from] io::Error),
}

/// Examines the host, and prints the report or the recording.
pub fn run(settings: &Settings, args: &Args) -> ExitCode {
    ExitCode::from(match examine(settings, args) {
        Ok(Status::Warn) => 1,
        Ok(Status::Fail) => 2,
        Ok(_) => 0,
        Err(error) => {
            output::note(&error.to_string());
            3
        }
    })
}

fn examine(own_settings: &Settings, args: &Args) -> Result<Status, DoctorError> {
    let (host, settings) = match (&args.from, args.pid) {
        (Some(path), _) => {
            let host = if path.is_dir() { Host::below(path, None) } else { Host::recorded(read_recording(path)?) };
            // The environment wins, so that one can try other cores on a recording.
            let recorded = |name: &str| host.fact(&format!("{}{name}", facts::SETTING));
            let settings = read_settings(&|name| boot::variable(name).or_else(|| recorded(name)))?;
            (host, settings)
        }
        (None, Some(pid)) => {
            let environment = environment_of_broker(pid)?;
            let variable = |name: &str| environment.get(name).cloned();
            let settings = read_settings(&variable)?;
            (this_host(Some(pid), &settings, &variable)?, settings)
        }
        (None, None) => (this_host(None, own_settings, &boot::variable)?, own_settings.clone()),
    };
    let report = queen_doctor::examine(&host, &config(&settings))?;
    if args.record {
        let version = env!("CARGO_PKG_VERSION");
        output::print(&format!("# Recorded by queen doctor {version}.\n{}", host.into_recording()))?;
        return Ok(Status::Ok);
    }
    match args.output.format() {
        Format::Table => output::print(&text(&report))?,
        Format::Json => output::print_json(&report)?,
    }
    Ok(report.status)
}

fn read_recording(path: &Path) -> Result<Recording, DoctorError> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(Recording::BYTES_MAX as u64 + 1).read_to_end(&mut bytes))
        .map_err(|error| DoctorError::File(path.to_owned(), error))?;
    Recording::parse(&String::from_utf8_lossy(&bytes)).map_err(|error| DoctorError::Recording(path.to_owned(), error))
}

fn read_settings(variable: &dyn Fn(&str) -> Option<String>) -> Result<Settings, DoctorError> {
    Settings::from_env(variable)
        .map_err(|errors| DoctorError::Settings(errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")))
}

/// The environment that a running broker was started with. That of any other process is not read.
fn environment_of_broker(pid: u32) -> Result<HashMap<String, String>, DoctorError> {
    let unreadable = |error: io::Error| match error.kind() {
        io::ErrorKind::NotFound => DoctorError::NoProcess(pid),
        _ => DoctorError::Process(pid, error),
    };
    if !open_files(&format!("/proc/{pid}")).map_err(unreadable)?.any(|file| file.ends_with(BROKER_LOCK_FILE)) {
        return Err(DoctorError::NotABroker(pid));
    }
    let bytes = fs::read(format!("/proc/{pid}/environ")).map_err(unreadable)?;
    let text = String::from_utf8_lossy(&bytes);
    let variables = text.split('\0').filter_map(|variable| variable.split_once('='));
    // The broker has its own working directory, and in a container its own files.
    let value_here = |name: &str, value: &str| match value {
        _ if value.trim().is_empty() || crate::settings::secret_file_names().all(|file| file != name) => {
            value.to_owned()
        }
        _ if value.starts_with('/') => format!("/proc/{pid}/root{value}"),
        _ => format!("/proc/{pid}/cwd/{value}"),
    };
    Ok(variables.map(|(name, value)| (name.to_owned(), value_here(name, value))).collect())
}

/// What the descriptors of a process stand for.
fn open_files(process: &str) -> io::Result<impl Iterator<Item = PathBuf> + use<>> {
    Ok(fs::read_dir(format!("{process}/fd"))?.filter_map(|entry| fs::read_link(entry.ok()?.path()).ok()))
}

/// This machine, with the facts about the broker `pid`, or about one that would be started in place of the doctor.
fn this_host(
    pid: Option<u32>,
    settings: &Settings,
    variable: &dyn Fn(&str) -> Option<String>,
) -> Result<Host, DoctorError> {
    let host = Host::below(Path::new("/"), pid);
    let process = pid.map_or_else(|| "/proc/self".to_owned(), |pid| format!("/proc/{pid}"));
    for name in RECORDED_SETTINGS {
        if let Some(value) = variable(name) {
            host.note(&format!("{}{name}", facts::SETTING), value);
        }
    }

    let groups = fs::read_to_string(format!("{process}/cgroup")).ok();
    let unit = groups.iter().flat_map(|groups| groups.split(['/', '\n'])).rfind(|name| name.ends_with(".service"));
    match (pid, unit) {
        _ if is_in_container(&process, variable) => host.note(facts::RUNNER, "container"),
        (None, _) => host.note(facts::RUNNER, "shell"),
        (_, Some(unit)) if unit.starts_with("queen") => host.note(facts::RUNNER, format_args!("unit {unit}")),
        _ => host.note(facts::RUNNER, "process"),
    }
    // The broker takes groups that it cannot read as no limit. Here that would be a false pass.
    if let Some(groups) = groups.filter(|_| fs::read_dir(GROUPS_ROOT).is_ok_and(|mut files| files.next().is_some())) {
        note_groups(&host, settings, &groups)?;
    }
    if fs::read_link(format!("{process}/ns/net")).ok() != fs::read_link("/proc/self/ns/net").ok() {
        host.note(facts::OTHER_NETWORK, "yes");
    }

    // With QUEEN_IO=epoll, a filter may kill the process that tries a ring.
    if config(settings).io != Io::Epoll {
        host.note(facts::RING, if pid.is_some() { ring_in_use(&process).to_owned() } else { try_ring() });
    }
    if matches!(settings.storage.config(), DatabaseConfig::Postgres(_)) {
        host.note(facts::POSTGRES, "yes");
    } else {
        // A running broker may have other mounts and another working directory.
        let directory = &settings.process.data_dir;
        let directory = match directory.strip_prefix("/") {
            _ if pid.is_none() => directory.clone(),
            Ok(below_root) => Path::new(&process).join("root").join(below_root),
            Err(_) => Path::new(&process).join("cwd").join(directory),
        };
        let _progress = Progress::waiting("timing syncs");
        queen_doctor::measure_syncs(&host, &directory);
    }
    Ok(host)
}

/// A virtual machine that was made from a container's image has its marks too, but no namespace of its own.
fn is_in_container(process: &str, variable: &dyn Fn(&str) -> Option<String>) -> bool {
    let has_file = |file: &&str| Path::new(&format!("{process}/root/{file}")).exists();
    let is_marked =
        variable("KUBERNETES_SERVICE_HOST").is_some() || [".dockerenv", "run/.containerenv"].iter().any(has_file);
    is_marked && fs::read_link(format!("{process}/ns/pid")).is_ok_and(|namespace| namespace != Path::new(HOST_PIDS))
}

/// Notes the limits of the control groups. `groups` is what the process's file `cgroup` holds.
fn note_groups(host: &Host, settings: &Settings, groups: &str) -> Result<(), Unreadable> {
    let root = Path::new(GROUPS_ROOT);
    let available = Available::in_groups(host.allowed_cpus()?, groups, root);
    let or_none = |limit: Option<u64>| limit.map_or_else(|| facts::NONE.to_owned(), |limit| limit.to_string());
    host.note(facts::CPU_QUOTA, or_none(available.quota.map(|cpus| cpus as u64)));
    host.note(facts::MEMORY_MAX_BYTES, or_none(memory::of_groups(groups, root)));
    host.note(facts::MEMORY_NEEDED_BYTES, memory::needed_in_group_bytes(settings, available.parallelism()));
    Ok(())
}

fn ring_in_use(process: &str) -> &'static str {
    let is_ring = |file: PathBuf| file == Path::new("anon_inode:[io_uring]");
    if open_files(process).is_ok_and(|mut files| files.any(is_ring)) { facts::RING_WORKS } else { facts::RING_UNUSED }
}

fn try_ring() -> String {
    queen_runtime::ring_form().map_or_else(|error| error.to_string(), |_| facts::RING_WORKS.to_owned())
}

fn config(settings: &Settings) -> Config {
    let cores = &settings.cores;
    Config {
        data: cores.data.clone(),
        mesh: cores.mesh,
        store: cores.store,
        shards: cores.shards.map(|shards| shards as usize),
        shards_fitting: memory::shards_fitting,
        max_connections: settings.http.max_connections,
        io: match cores.driver {
            DriverChoice::Only(Driver::Epoll) => Io::Epoll,
            DriverChoice::Auto if RUNTIME.has_epoll() => Io::Auto,
            _ => Io::Ring,
        },
        reserved_files: checks::reserved_files,
        ring_bytes: RING_LOCKED_BYTES,
    }
}

/// A table of all checks, and then what to change.
fn text(report: &Report) -> String {
    let mut table = Table::new(&["CHECK", "RESULT", "THE HOST HAS"]);
    for check in &report.checks {
        table.row([check.name, &check.status.to_string(), &check.has]);
    }
    let mut text = table.to_string();
    for check in report.checks.iter().filter(|check| matches!(check.status, Status::Warn | Status::Fail)) {
        let _ = writeln!(text, "\n{}: it should have {}.\n  {}", check.name, check.should, check.why);
        for command in &check.commands {
            let _ = writeln!(text, "    {}", safe(command));
        }
    }
    let count = |status| report.checks.iter().filter(|check| check.status == status).count();
    let (to_change, unknown) = (count(Status::Warn) + count(Status::Fail), count(Status::Unknown));
    let _ = writeln!(text, "\n{}.\n{to_change} to change, {unknown} unknown.", safe(&report.subject));
    if to_change > 1 {
        text +=
            "Go from the top, and run the doctor again when the cores have changed: the later commands name them.\n";
    }
    text
}
