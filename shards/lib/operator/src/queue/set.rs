//! `queen queue set`: changes the options that are named, and no others.
//!
//! The broker ignores unknown options of a durable queue and applies the rest, so names are checked here first.

use serde_json::{Map, Value, json};

use super::{
    lookup::{Effects, Ephemeral, Kind, KindArgs, Queue},
    values::{KAFKA_CONFIGS, assignment, warn_of_idle_options, warn_of_readings},
};
use crate::{
    Context,
    client::{Client, Request},
    error::{Error, Result, suggestion, unless},
    output::{cells::plain, note, safe},
};

const DURABLE_OPTIONS: &[&str] = &[
    "backoffFactor",
    "backoffJitterPercent",
    "backoffMaxMs",
    "backoffMs",
    "completedRetentionSeconds",
    "deadLetterQueue",
    "deadLetterRetentionSeconds",
    "dedupWindowSeconds",
    "delayedProcessing",
    "deliveryLimit",
    "directWrites",
    "dlqAfterMaxRetries",
    "encryptionEnabled",
    "jobOptions",
    "kafkaFirstWidth",
    "kafkaPartitioner",
    "kafkaPartitions",
    "kafkaPayload",
    "kafkaUsed",
    "kafkaWidth",
    "leaseMode",
    "leaseTime",
    "maxSize",
    "maxWaitTimeSeconds",
    "minPopWaitTime",
    "namespace",
    "partitions",
    "preset",
    "priority",
    "retentionBytes",
    "retentionEnabled",
    "retentionSeconds",
    "retentionSinkHold",
    "retentionSinkHoldMaxSeconds",
    "retryDelay",
    "retryLimit",
    "sla",
    "task",
    "ttl",
    "windowBuffer",
    "writeCaching",
];

const EPHEMERAL_OPTIONS: &[&str] = &[
    "leaseSeconds",
    "maxBytes",
    "maxLength",
    "policy",
    "retryLimit",
    "sharded",
    "sla",
    "ttlSeconds",
    "windowBuffer.count",
    "windowBuffer.ms",
];

/// Change some options of a queue, or create it
///
/// Options that are not named stay as they are. A queue that does not exist is created: durable, unless --ephemeral is
/// given. `queen queue show` lists a queue's options. Kafka's topic configs are named like kafkaConfigs.retention.ms.
///
/// preset=jobs sets the options for independent jobs, and preset=events those for a log that HTTP and Kafka share.
///
/// partitions=N sets the number of partitions that Kafka's clients see, which can only grow. It is shown as kafkaWidth.
#[derive(Debug, clap::Args)]
pub(crate) struct Set {
    /// The queue
    #[arg(value_parser = crate::not_empty)]
    queue: String,
    /// As in leaseTime=30s, backoffMs=2s or retentionBytes=1GiB. Without a value, an option goes back to its default
    #[arg(value_name = "OPTION=VALUE", value_parser = assignment)]
    options: Vec<(String, Value)>,
    #[command(flatten)]
    kind: KindArgs,
}

impl Set {
    pub(super) fn run(mut self, context: &Context) -> Result {
        let client = &context.client;
        // Neither Create nor AlterConfigs includes the right to see a queue.
        let found = unless("forbidden", self.find(client))?;
        let (created, found) = (found.as_ref().map(Option::is_none), found.flatten());
        let kind = found.as_ref().map(Queue::kind).or(self.kind.named()).unwrap_or(Kind::Durable);
        self.check_names(kind)?;
        self.resolve_partitions(found.as_ref())?;
        let (options, effects) = match found {
            Some(Queue::Ephemeral(queue)) => (self.declare(client, queue.options)?, Effects::default()),
            _ if kind == Kind::Ephemeral => (self.declare(client, Map::new())?, Effects::default()),
            _ if created.is_none() && self.kind.named().is_none() => self.configure(client).map_err(|error| {
                error.and("the caller may not see the queue, so it counts as durable without --ephemeral")
            })?,
            _ => self.configure(client)?,
        };
        warn_of_readings(&self.options, &options);
        self.warn_of_surprises(&options);
        context.report(&json!({ "name": self.queue, "kind": kind, "created": created, "options": options }), || {
            let verb = created.map_or("Configured", |created| if created { "Created" } else { "Changed" });
            let line = format!("{verb} the {kind} queue {:?}", self.queue);
            format!("{}\n{}", safe(&line), super::options_table(&options, &effects))
        })
    }

    /// The queue, if it exists. Fails with `forbidden` if the caller may not know.
    fn find(&self, client: &Client) -> Result<Option<Queue>> {
        let found = self.kind.find(client, &self.queue)?;
        // The list of ephemeral queues leaves such a queue out without saying so.
        if found.is_none()
            && self.kind.named() == Some(Kind::Ephemeral)
            && let Err(error) = Ephemeral::depth(client, &self.queue, None)
            && error.code() == "forbidden"
        {
            return Err(error);
        }
        Ok(found)
    }

    fn check_names(&self, kind: Kind) -> Result {
        let known = if kind == Kind::Durable { DURABLE_OPTIONS } else { EPHEMERAL_OPTIONS };
        let is_known = |name: &str| known.contains(&name) || (kind == Kind::Durable && name.starts_with(KAFKA_CONFIGS));
        match self.options.iter().find(|(name, _)| !is_known(name)) {
            None => Ok(()),
            Some((name, _)) => Err(Error::Usage(format!(
                "nothing was changed, because {kind} queues have no option {name:?}; {}",
                suggestion(name, known.iter().copied())
            ))),
        }
    }

    /// Gives `partitions` the broker's name. The broker would ignore a lower number, and apply the other options.
    fn resolve_partitions(&mut self, queue: Option<&Queue>) -> Result {
        let before = match queue {
            Some(Queue::Durable(queue)) => queue.kafka_width.unwrap_or(0),
            _ => 0,
        };
        for (name, value) in self.options.iter_mut().filter(|(name, _)| name == "partitions") {
            let Some(wanted) = value.as_u64().filter(|&wanted| wanted > 0) else {
                return Err(Error::Usage("nothing was changed, because partitions takes a number from 1 on".into()));
            };
            if wanted < before {
                let fault = format!("the queue has {before} partitions, and their number can only grow");
                return Err(Error::Failed(format!("nothing was changed, because {fault}")));
            }
            "kafkaWidth".clone_into(name);
        }
        Ok(())
    }

    /// The named options on top of `options`.
    fn over(&self, options: Map<String, Value>) -> Value {
        let mut options = Value::Object(options);
        for (name, value) in &self.options {
            match name.split_once('.') {
                Some((outer, inner)) => options[outer][inner] = value.clone(),
                None => options[name] = value.clone(),
            }
        }
        options
    }

    /// Changes a durable queue, and returns its options.
    fn configure(&self, client: &Client) -> Result<(Value, Effects)> {
        let body = json!({ "queue": self.queue, "options": self.over(Map::new()) });
        let answer = client.send(&Request::post("/api/v1/configure", body.to_string()))?;
        warn_of_idle_options(&self.options, &answer);
        let mut configured: Map<String, Value> = answer.json()?;
        if configured.get("encryptionActive") == Some(&Value::Bool(false)) {
            note(
                "payloads are not encrypted: the broker lacks QUEEN_ENCRYPTION_KEY, or its store the feature encryption",
            );
        }
        let mut options = configured.get("options").and_then(Value::as_object).cloned().unwrap_or_default();
        options.extend(["namespace", "task"].into_iter().filter_map(|name| configured.remove_entry(name)));
        // A broker shows the options that it knows, also those that it ignores.
        let names = self.options.iter().filter_map(|(name, _)| name.split('.').next());
        let unknown: Vec<_> = names.filter(|name| answer.ignores(name) && !options.contains_key(*name)).collect();
        if unknown == ["leaseMode"] {
            let fault = "the broker has applied all but leaseMode: once every broker is upgraded, run \
                         `queen features enable shared-leases`, and set it again";
            return Err(Error::Failed(fault.into()));
        }
        if !unknown.is_empty() {
            let fault =
                format!("the broker is of an older release, and has applied all but this: {}", unknown.join(", "));
            return Err(Error::Failed(fault));
        }
        Ok((options.into(), serde_json::from_value(configured.into()).unwrap_or_default()))
    }

    /// Declares an ephemeral queue, and returns the options that are in force.
    fn declare(&self, client: &Client, before: Map<String, Value>) -> Result<Value> {
        // An older broker ignores `changes`, and replaces all options.
        let body = json!({ "queue": self.queue, "changes": self.over(Map::new()), "options": self.over(before) });
        let declared: Value = client.call(&Request::post("/api/v1/ephemeral/configure", body.to_string()))?;
        super::check_members(&declared)?;
        Ok(Ephemeral::find(client, &self.queue)?
            .map_or_else(|| declared["options"].clone(), |queue| queue.options.into()))
    }

    /// Says where the outcome is not what the user will think.
    fn warn_of_surprises(&self, options: &Value) {
        for (name, wanted) in self.options.iter().filter(|(_, wanted)| !wanted.is_null()) {
            let got = name.split_once('.').map_or_else(|| &options[name], |(outer, inner)| &options[outer][inner]);
            // The broker writes a target in its own way.
            if name != "sla" && !got.is_null() && plain(got) != plain(wanted) {
                let rule = if name.starts_with("windowBuffer.") {
                    "it needs both ms and count"
                } else if name == "kafkaPartitions" {
                    "the topic's mapping can no longer be changed"
                } else {
                    "the broker limits it"
                };
                note(&format!("{name} is {}, not {}: {rule}", plain(got), plain(wanted)));
            }
            let is_retention = matches!(name.as_str(), "retentionSeconds" | "completedRetentionSeconds");
            if is_retention && *wanted != 0 && options["retentionEnabled"] == false {
                note(&format!("{name} has no effect without retentionEnabled=true"));
            }
            if name.starts_with("backoff") && name != "backoffMs" && options["backoffMs"].as_u64().unwrap_or(0) == 0 {
                note(&format!("{name} has no effect without backoffMs"));
            }
        }
    }
}
