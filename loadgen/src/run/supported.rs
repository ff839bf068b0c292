//! Which plans can be run, and with which driver.

use std::time::Duration;

use super::RunError;
use crate::{
    payload,
    plan::{DriverKind, Plan, REPLY_TIMEOUT_MAX, Scenario, Size, Style},
};

/// Checks that the plan is possible.
pub(super) fn check(plan: &Plan) -> Result<(), RunError> {
    let refuse = |text: String| Err(RunError::Unsupported(text));
    let counts = [
        ("connections", plan.connections),
        ("pairs", plan.pairs),
        ("depth", plan.depth),
        ("batch", plan.batch),
        ("queues", plan.queues),
        ("partitions", plan.partitions),
        ("groups", plan.groups),
        ("parked", plan.parked),
        ("across", plan.across),
    ];
    if let Some((name, _)) = counts.into_iter().find(|(_, count)| *count == 0) {
        return refuse(format!("{name} is 0, but must be at least 1"));
    }
    if plan.queues.saturating_mul(plan.partitions) > payload::IDS_MAX {
        return refuse(format!(
            "{} queues of {} partitions are too many: use at most {} partitions in all",
            plan.queues,
            plan.partitions,
            payload::IDS_MAX
        ));
    }
    let smallest = match &plan.size {
        Size::Fixed(bytes) => *bytes,
        Size::Uniform { min, .. } => *min,
        // The file is read and checked when the run starts.
        Size::File(_) => payload::BYTES_MIN,
    };
    if smallest < payload::BYTES_MIN {
        let least = payload::BYTES_MIN;
        return refuse(format!("a payload of {smallest} bytes has no room for its checksum: use {least} or more"));
    }
    if plan.across > plan.partitions {
        return refuse(format!(
            "--across {} is more than the {} partitions: raise --partitions",
            plan.across, plan.partitions
        ));
    }
    if plan.across > 1 && !plan.driver.is_on_disk() {
        return refuse(
            "only durable queues support a push to several partitions: use durable-push, or --across 1".into(),
        );
    }
    if !plan.topic_configs.0.is_empty() && plan.driver != DriverKind::Kafka {
        return refuse("only Kafka has topic configs: use a kafka:// target, or leave out --topic-configs".into());
    }
    if plan.replicas.is_some() && !plan.driver.has_replicas() {
        return refuse("only Kafka's topics and JetStream's streams have replicas: leave out --replicas".into());
    }
    if plan.is_sharded && plan.driver != DriverKind::Queen {
        return refuse("only Queen's ephemeral queues can be sharded: leave out --sharded".into());
    }
    if !(0.0..=1.0).contains(&plan.incompressible) {
        return refuse(format!("the incompressible share is {}, but must be from 0 to 1", plan.incompressible));
    }
    check_calls(plan)?;
    match (plan.driver, plan.scenario, plan.style) {
        (DriverKind::Queen | DriverKind::Nats | DriverKind::Redis | DriverKind::Rembus, scenario, _)
            if scenario.is_durable() =>
        {
            refuse("durable scenarios need durable queues: use an http://, kafka:// or nats:// target".into())
        }
        (DriverKind::Durable, Scenario::RequestReply | Scenario::Churn, Style::Verbs) => {
            refuse("durable queues have no request and exchange: use --style push-pop".into())
        }
        (DriverKind::Kafka, Scenario::Jobs, _) => {
            refuse("the Kafka driver has no leases: run jobs at an http:// or nats:// target".into())
        }
        (
            DriverKind::Kafka | DriverKind::JetStream,
            Scenario::Pop | Scenario::RequestReply | Scenario::Churn | Scenario::Parked | Scenario::Mixed,
            _,
        ) => refuse("Kafka and JetStream run only push, push-pop, fan-out and the durable scenarios".into()),
        (driver, Scenario::DurablePop, _) if driver.pops_serially() && plan.depth > 1 => {
            refuse("a consumer of Kafka or JetStream has one request at a time: use --depth 1".into())
        }
        (DriverKind::Nats, Scenario::Pop, _) => {
            refuse("core NATS stores no messages to pop: use push-pop, or another driver".into())
        }
        (DriverKind::Rembus, scenario, _)
            if plan.partitions > 1
                || !matches!(scenario, Scenario::RequestReply | Scenario::Churn | Scenario::FanOut) =>
        {
            refuse("Rembus has methods and topics, not queues: use request-reply or fan-out, without partitions".into())
        }
        (DriverKind::Redis, Scenario::FanOut | Scenario::Mixed, _) => {
            refuse("Redis lists have no consumer groups: use push-pop or request-reply, or another driver".into())
        }
        (DriverKind::Redis, Scenario::RequestReply | Scenario::Churn, Style::Verbs) => {
            refuse("Redis has no request and exchange: use --style push-pop".into())
        }
        _ => Ok(()),
    }
}

fn check_calls(plan: &Plan) -> Result<(), RunError> {
    let refuse = |text: String| Err(RunError::Unsupported(text));
    let is_request_reply = plan.scenario == Scenario::RequestReply;
    let is_pipelined = plan.style == Style::Pipelined;
    if is_pipelined && !(is_request_reply && plan.driver == DriverKind::Queen) {
        return refuse("only request-reply on Queen's ephemeral queues can be pipelined: leave out --style".into());
    }
    let Some(deadline) = plan.deadline else { return Ok(()) };
    if !(is_pipelined || is_request_reply && plan.driver == DriverKind::Nats) {
        return refuse("--deadline needs request-reply, with --style pipelined or at a nats:// target".into());
    }
    if !(Duration::from_millis(1)..=REPLY_TIMEOUT_MAX).contains(&deadline) {
        return refuse(format!("--deadline is {deadline:?}, but must be from 1ms to {REPLY_TIMEOUT_MAX:?}"));
    }
    Ok(())
}
