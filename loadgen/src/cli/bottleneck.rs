//! Whether the load generator itself has limited a run.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::unused;
use crate::{
    Outcome, Plan,
    plan::{DriverKind, LeaseMode, Scenario},
};

/// An executor that is busier than this is saturated.
const BUSY_SHARE_MAX: f64 = 0.9;

/// Jobs queue up for workers that are busier than this.
const WORK_SHARE_MAX: f64 = 0.7;

/// Any timer is late by a part of this.
const TIMER_WAIT_MAX: Duration = Duration::from_millis(1);

/// What has held requests back on the side of the load generator.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Bottleneck {
    /// It lacked CPU time.
    Generator,
    /// All of its connections were waiting for answers.
    Connections,
    /// The workers of `jobs` or `request-reply` were busy.
    Workers,
}

impl Bottleneck {
    /// A wait counts if it is half of the mean latency or more.
    pub fn of(plan: &Plan, outcome: &Outcome) -> Option<Self> {
        let strain = &outcome.strain;
        let mean = |wait: Duration| wait.div_f64(strain.requests.max(1) as f64);
        let latency = Duration::from_nanos(outcome.latency_ns.mean() as u64);
        let half = plan.deadline.filter(|_| outcome.latency_ns.is_empty()).unwrap_or(latency) / 2;
        // More connections do not help against a broker that is away.
        let has_failures = !outcome.retries.is_empty() || outcome.errors.contains_key("not_connected");
        let leases_partitions = plan.driver == DriverKind::Durable && plan.lease_mode == LeaseMode::Partition;
        let leases_max = if leases_partitions { plan.queues * plan.partitions } else { usize::MAX };
        let is_jobs = plan.scenario == Scenario::Jobs;
        let workers =
            if is_jobs { plan.connections.max(plan.queues).min(leases_max) } else { plan.pairs.max(plan.queues) };
        let work_share = plan.work.div_duration_f64(outcome.measured) * outcome.done as f64 / workers as f64;
        if work_share > WORK_SHARE_MAX {
            Some(Self::Workers)
        } else if strain.busy_share > BUSY_SHARE_MAX || mean(strain.timer_wait) > half.max(TIMER_WAIT_MAX) {
            Some(Self::Generator)
        } else {
            (!has_failures && (outcome.unsent > 0 || mean(strain.connection_wait) > half)).then_some(Self::Connections)
        }
    }

    /// What has happened, and what to do.
    pub fn advice(self, plan: &Plan) -> String {
        match self {
            Self::Generator => {
                "the generator was the limit: it lacked CPU time. Give it cores of its own with --cpus".into()
            }
            Self::Workers if plan.scenario == Scenario::RequestReply => {
                "the workers were the limit: they were mostly busy. Raise --pairs".into()
            }
            Self::Workers => {
                "the workers were the limit: they were mostly busy. Raise --connections and --partitions".into()
            }
            Self::Connections => {
                let flags =
                    ["connections", "pairs", "depth"].into_iter().filter(|flag| unused::why(plan, flag).is_none());
                let flags = flags.map(|flag| format!("--{flag}")).reduce(|list, flag| format!("{list} or {flag}"));
                format!(
                    "the connections were the limit: requests waited for a free one. Raise {}; if that does not help, the \
                     broker is saturated or has stalled",
                    // Each queue has a consumer of its own.
                    flags.as_deref().unwrap_or("--queues")
                )
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{cli::report::example_outcome, outcome::Strain};

    fn plan(text: &str) -> Plan {
        toml::from_str::<crate::cli::Settings>(text).unwrap().plan().unwrap()
    }

    #[test]
    fn too_few_workers_or_partitions_are_named() {
        let of = |more| Bottleneck::of(&plan(&format!("scenario = 'jobs'\nwork = '40ms'\n{more}")), &example_outcome());
        assert_eq!(
            [of(""), of("connections = 2"), of("partitions = 2")],
            [None, Some(Bottleneck::Workers), Some(Bottleneck::Workers)]
        );
    }

    #[test]
    fn the_advice_names_only_flags_that_the_scenario_uses() {
        for (scenario, flags) in [
            ("'push'", "--connections or --depth"),
            ("'request-reply'", "--pairs or --depth"),
            ("'fan-out'", "--depth"),
            ("'durable-pop'\ntarget = 'kafka://127.0.0.1'", "--queues"),
        ] {
            let advice = Bottleneck::Connections.advice(&plan(&format!("scenario = {scenario}")));
            assert!(advice.contains(&format!("Raise {flags};")), "{advice}");
        }
    }

    #[test]
    fn a_saturated_executor_or_a_long_wait_before_sending_is_named() {
        let of = |busy_share, timer_wait_ms, connection_wait_ms| {
            let [timer_wait, connection_wait] = [timer_wait_ms, connection_wait_ms].map(Duration::from_millis);
            let strain = Strain { requests: 1, connection_wait, timer_wait, busy_share };
            Bottleneck::of(&plan("scenario = 'push'"), &Outcome { strain, ..example_outcome() })
        };
        assert_eq!(of(0.5, 2, 2), None);
        assert_eq!(of(0.5, 0, 3), Some(Bottleneck::Connections));
        assert_eq!([of(0.95, 0, 3), of(0.5, 3, 0)], [Some(Bottleneck::Generator); 2]);
    }
}
