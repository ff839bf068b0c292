//! What starts the broker, and so which command changes its settings and its limits.

use crate::{Host, facts};

/// The file of settings that the package's unit reads.
const ENV_FILE: &str = "/etc/queen/queen.env";

/// What starts the broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Runner {
    /// The shell in which the doctor runs.
    Shell,
    /// The runtime of a container.
    Container,
    /// systemd, with the unit of this name.
    Unit(String),
    /// Anything else that has started a broker.
    Process,
    /// There are only files.
    Unknown,
}

/// A resource limit, as each of the runners names it.
pub(crate) struct Rlimit {
    /// Its name for `prlimit` and Docker.
    pub name: &'static str,
    /// Its name in a unit.
    pub directive: &'static str,
}

impl Runner {
    pub(crate) fn of(host: &Host) -> Self {
        let is_safe = |unit: &str| {
            unit.starts_with("queen")
                && unit.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"@._-".contains(&byte))
        };
        match host.fact(facts::RUNNER).as_deref() {
            None => Self::Unknown,
            Some("shell") => Self::Shell,
            Some("container") => Self::Container,
            Some(other) => match other.strip_prefix("unit ") {
                Some(unit) if is_safe(unit) => Self::Unit(unit.to_owned()),
                _ => Self::Process,
            },
        }
    }

    /// Whose settings, CPUs and limits the report has.
    pub(crate) fn describe(&self) -> String {
        let whose = match self {
            Self::Shell => {
                "this shell. A unit or a container has others: for a broker that runs, use sudo queen doctor --pid PID"
            }
            Self::Container => "the container",
            Self::Unit(unit) => &format!("the running broker of {unit}"),
            Self::Process => "the running broker",
            Self::Unknown => return "Only files were read. Settings are those of this shell".to_owned(),
        };
        format!("Settings, CPUs and limits are those of {whose}")
    }

    /// The commands that give the broker these settings, each as `NAME=value`.
    pub(crate) fn set(&self, settings: &[String]) -> Vec<String> {
        let words = settings.join(" ");
        match self {
            Self::Unit(unit) => {
                vec![
                    format!("printf '%s\\n' {words} | sudo tee -a {ENV_FILE}"),
                    format!("sudo systemctl restart {unit}"),
                ]
            }
            Self::Container => vec![format!("docker run -e {} ...", settings.join(" -e "))],
            _ => vec![format!("export {words}")],
        }
    }

    /// The commands that let the broker run on these CPUs only.
    pub(crate) fn confine(&self, cpus: &str) -> Vec<String> {
        match self {
            Self::Unit(unit) => drop_in(unit, "CPUAffinity", cpus),
            Self::Container => vec![format!("docker run --cpuset-cpus {cpus} ...")],
            _ => vec![format!("taskset -c {cpus} queen")],
        }
    }

    /// The commands that raise a resource limit.
    pub(crate) fn raise(&self, limit: &Rlimit, value: u64) -> Vec<String> {
        let name = limit.name;
        match self {
            Self::Unit(unit) => drop_in(unit, limit.directive, &value.to_string()),
            Self::Container => vec![format!("docker run --ulimit {name}={value} ...")],
            _ => vec![format!("sudo prlimit --pid $$ --{name}={value}  # in the shell that starts the broker")],
        }
    }

    /// The commands that change the limits of the control group.
    pub(crate) fn allow(&self, properties: &str, docker_option: &str) -> Vec<String> {
        match self {
            Self::Unit(unit) => {
                vec![
                    format!("sudo systemctl set-property {unit} {properties}"),
                    format!("sudo systemctl restart {unit}"),
                ]
            }
            Self::Container => vec![format!("docker run {docker_option} ...")],
            _ => vec![format!("sudo systemd-run --scope --uid \"$USER\" -p {} queen", properties.replace(' ', " -p "))],
        }
    }
}

/// The commands that add a directive to a unit.
pub(crate) fn drop_in(unit: &str, directive: &str, value: &str) -> Vec<String> {
    let directory = format!("/etc/systemd/system/{unit}.d");
    vec![
        format!("sudo mkdir -p {directory}"),
        format!("printf '[Service]\\n{directive}={value}\\n' | sudo tee {directory}/{directive}.conf"),
        format!("sudo systemctl daemon-reload && sudo systemctl restart {unit}"),
    ]
}
