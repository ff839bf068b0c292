//! Finds the flags and keys that were given, but have no effect on a run. The run goes ahead, and names them.

use std::{fmt, fs, path::Path};

use serde::{Deserialize, Serialize};

use super::{
    error::CliError,
    limits::Limits,
    settings::Settings,
    words::{Check, Keyword},
};
use crate::{
    Plan,
    plan::{DriverKind, Scenario, Style},
};

/// A setting without effect, as in reports.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Unused {
    /// Its key in a file, such as `pairs` or `limits.retries`. The keys of the file of `--sla` begin with `sla.`.
    pub setting: String,
    /// Why it has no effect.
    pub why: String,
}

impl fmt::Display for Unused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let dashes = if self.setting.contains('.') { "" } else { "--" };
        write!(f, "{dashes}{} is not used: {}", self.setting, self.why)
    }
}

/// The settings that the plan made of them does not use.
pub fn of(settings: &Settings, plan: &Plan) -> Vec<Unused> {
    // Without `..`, so that a new setting has to be sorted in.
    let Settings {
        driver,
        warmup,
        connections,
        pairs,
        depth,
        batch,
        queues,
        partitions,
        spread,
        groups,
        parked,
        across,
        prefill,
        sharded,
        style,
        limits: Limits { errors, retries, tolerated_lost, .. },
        // Every run uses these, or refuses them.
        scenario: _,
        target: _,
        ca_file: _,
        token_file: _,
        user: _,
        password_file: _,
        sasl: _,
        tenant: _,
        rate: _,
        arrivals: _,
        closed: _,
        duration: _,
        size: _,
        incompressible: _,
        topic_configs: _,
        replicas: _,
        work: _,
        deadline: _,
        lease_mode: _,
        seed: _,
        cpus: _,
        allow: _,
    } = settings;
    let given = [
        ("driver", driver.is_some_and(|driver| !driver.is_on_disk())),
        ("warmup", warmup.is_some_and(|warmup| !warmup.is_zero())),
        ("connections", connections.is_some()),
        ("pairs", pairs.is_some()),
        ("depth", depth.is_some()),
        ("batch", batch.is_some()),
        ("queues", queues.is_some()),
        ("partitions", partitions.is_some()),
        ("spread", spread.is_some()),
        ("groups", groups.is_some()),
        ("parked", parked.is_some()),
        ("across", across.is_some()),
        ("prefill", prefill.is_some()),
        ("sharded", *sharded),
        ("style", style.is_some()),
        ("limits.errors", errors.is_some() && settings.allowed_failures().contains(Check::Errors)),
        ("limits.retries", retries.is_some()),
        ("limits.tolerated_lost", tolerated_lost.is_some()),
    ];
    let given = given.into_iter().filter(|(_, is_given)| *is_given);
    given.filter_map(|(setting, _)| Some(Unused { setting: setting.into(), why: why(plan, setting)? })).collect()
}

/// The keys of the file of `--sla`, except for its limits.
///
/// # Errors
///
/// [`CliError::File`] or [`CliError::Content`].
pub fn of_sla_file(path: &Path) -> Result<Vec<Unused>, CliError> {
    let text = fs::read_to_string(path).map_err(CliError::file(path))?;
    let table: toml::Table = toml::from_str(&text).map_err(CliError::content::<toml::de::Error>(path))?;
    let why = format!("--sla reads only the limits of {}", path.display());
    let keys = table.keys().filter(|key| *key != "limits");
    Ok(keys.map(|key| Unused { setting: format!("sla.{key}"), why: why.clone() }).collect())
}

/// Why a plan would not use a setting; `None` if it does. This follows `run::layout` and the roles.
pub fn why(plan: &Plan, setting: &str) -> Option<String> {
    use Scenario::{Churn, DurablePipe, DurablePop, DurablePush, FanOut, Jobs, Mixed, Parked, Pop, RequestReply};
    let (scenario, driver) = (plan.scenario, plan.driver);
    let only_calls = matches!(scenario, RequestReply | Churn);
    let has_calls = only_calls || scenario == Mixed;
    let has_own_queues = matches!(scenario, Parked | DurablePipe);
    let is_drain = scenario == Jobs && plan.prefill > 0;
    let only_pops = is_drain || matches!(scenario, Pop | DurablePop);
    let has_subscriptions = driver.has_subscriptions();
    let why = match setting {
        "driver" if scenario.is_durable() => "needs durable queues",
        "warmup" if scenario == Parked => "has no warm-up",
        "connections" if only_calls || scenario == DurablePipe => "has --pairs instead",
        "connections" if scenario == FanOut => "has one producer, and a consumer for each of --groups",
        "connections" if (scenario, driver) == (DurablePop, DriverKind::Kafka) => {
            "has one consumer for each Kafka topic"
        }
        "pairs" if !has_calls && scenario != DurablePipe => "has no pairs",
        "depth" if is_drain => "with --prefill has only workers, with one request at a time",
        "depth" if scenario == DurablePipe => "has one message in flight for each pair",
        "depth" if scenario == DurablePop && driver.pops_serially() => "has one request at a time with this driver",
        "batch" if has_own_queues => "has one message at a time in each queue",
        "batch" if only_calls && has_subscriptions => "gets its requests one by one with this driver",
        "queues" if scenario == Parked => "has a queue for each of --parked",
        "queues" if scenario == DurablePipe => "has a queue for each of --pairs",
        "partitions" | "across" if only_calls || has_own_queues => "has one partition in each queue",
        "spread" if has_own_queues => "gives each message its queue",
        "spread" | "across" if only_pops => "fills its partitions evenly, and measures only pops",
        "spread" if plan.queues == 1 && (only_calls || plan.partitions == 1) => "has only one queue and partition here",
        "across" if plan.across > 1 && plan.batch == 1 => "pushes one message at a time here: raise --batch",
        "groups" if !matches!(scenario, FanOut | Mixed) => "has no consumer groups",
        "parked" if scenario != Parked => "has no idle long polls",
        "prefill" if !matches!(scenario, DurablePush | DurablePop | Jobs) => "has no backlog of a fixed size",
        "sharded" if scenario == Parked => "does not declare its queues",
        "style" if !has_calls => "has no round trips",
        "style" if has_subscriptions || (driver != DriverKind::Queen && plan.style == Style::Verbs) => {
            "has only one style with this driver"
        }
        "limits.errors" => return Some("--allow errors permits any number".into()),
        // One Kafka broker may name others.
        "limits.retries" | "limits.tolerated_lost" if !plan.is_cluster() && driver != DriverKind::Kafka => {
            return Some("with a single target there is no failover".into());
        }
        _ => return None,
    };
    Some(format!("{} {why}", scenario.keyword()))
}
