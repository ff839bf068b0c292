//! POST configure: creates a queue or changes its options.
//!
//! Most calls are one write. One that has conditions, or topic configs from which the retention follows, reads the queue
//! first. Its write only counts if the queue is still as it was read.
//!
//! Create suffices for a new queue, whatever its options, and for a call that changes nothing. To change a queue takes Alter for
//! its width, and AlterConfigs for the rest.

use std::{convert::Infallible, rc::Rc, sync::Arc, time::Duration};

use queen_auth::{Operation, Resource};
use queen_contracts::{Feature, queries::reads::ListTopics};
use queen_ids::TenantId;
use queen_kafka::config::{self, Configs};
use queen_model::{
    delay::Backoff,
    id::QueueId,
    kafka::topic_json::KafkaOptions,
    options::{
        Change, DIRECT_WRITES, Indexing, Occasion, OptionsPatch, QueueOptions, SLA, TopicOptions, TopicPatch,
        WRITE_CACHING, namespace_and_task,
    },
    request::{Answer, Failure, Request},
    row::QueueRow,
};
use queen_wire::{
    durable::{self, Given, Number, Preset, Switch, parse_configure},
    json::write::member,
};

use super::{
    Plan,
    ineffective::{Broker, append_effects, ineffective_options},
    presets,
    queue_ids::parse_optional_id,
};
use crate::http::{
    handler::{ApiError, Call, Code, Edge, Guard, HandlerResult, Reply},
    ignored::ignored_line,
};

/// How often a call reads the queue, if others change it between the read and the write.
const ATTEMPTS_MAX: usize = 16;

/// The pause before a queue is read again that another call may be creating.
const CREATION_PAUSE: Duration = Duration::from_millis(100);

/// The occasion of a `kafkaPartitions` that comes without `kafkaUsed`.
const CHOICE: Occasion = Occasion::Choice { listed: None };

/// What the response to a configuration needs from the request.
pub(super) struct ConfigurePlan {
    asked: Box<OptionsPatch>,
    broker: Broker,
    /// Whether the broker has a key.
    has_key: bool,
    /// Whether the store has the feature for encryption.
    has_feature: bool,
    /// Whether the client may read all options. Otherwise it gets those that the view `topic` has.
    shows_options: bool,
    /// Whether a preset has left the retention as it was.
    withholds_retention: bool,
}

/// A queue that has the options which were asked for.
enum Ensured {
    Created(QueueRow),
    Found(QueueRow),
}

impl Edge {
    pub(crate) fn durable_configure(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let configure = parse_configure(call.request.body, call).map_err(ApiError::bad_request)?;
        let (tenant, queue, if_absent) = (call.tenant, Arc::from(&*configure.queue), configure.conditions.if_absent);
        let id = parse_optional_id("ifQueueId", configure.conditions.queue_id.as_deref())?;
        let names_use = configure.switches.iter().any(|(switch, _)| *switch == Switch::KafkaUsed);
        let preset = configure.preset;
        let mut patch = Box::new(patch(configure)?);
        if names_use && patch.topic.indexing.is_none() {
            call.value_ignored("kafkaPartitions", "null", "kafkaUsed needs it");
        }
        let mut plan = ConfigurePlan {
            asked: patch.clone(),
            withholds_retention: false,
            broker: self.option_support(),
            has_key: self.node.config.has_encryption_key,
            has_feature: self.has_feature(Feature::Encryption),
            shows_options: call.guard.allows(Operation::DescribeConfigs, Resource::Topic(&queue)),
        };
        // An older broker would misread the cursors of such a queue.
        if patch.has_message_leases == Change::Set(true) && !self.has_feature(Feature::SharedLeases) {
            patch.has_message_leases = Change::Keep;
        }
        let is_conditional = id.is_some() || patch.topic.based_on.is_some();
        let (creation, change) = (call.guard.check_create(&queue), check_change(&call.guard, &queue, &patch));
        let may_create = creation.is_ok();
        if if_absent {
            creation?;
        } else if is_conditional || !may_create {
            change.clone()?;
        }
        let may = |operation| call.guard.allows(operation, Resource::Topic(&queue));
        // Another indexing than that of the partitions' names would hide or renumber them.
        let follows_names = patch.topic.indexing.is_some() && !may(Operation::Alter);
        patch.topic.occasion = match patch.topic.occasion {
            _ if !plan.broker.may_remap => Occasion::Use,
            Occasion::Choice { .. } if follows_names => Occasion::Look,
            occasion => occasion,
        };
        // Lists show a queue as ranked by its partitions' names, and store nothing.
        let may_unrank = (patch.topic.indexing, patch.topic.occasion) == (Some(Indexing::Numbered), CHOICE);
        let may_describe = plan.shows_options || may(Operation::Describe);
        let needs_row =
            is_conditional || follows_names || may_unrank || preset.is_some() || !patch.topic.configs.is_empty();
        let job_control = option_of_job_control(&patch, preset);
        if !if_absent && !needs_row && job_control.is_none() && may_create && change.is_ok() {
            return self.serve_from_store(call, Request::Configure { tenant, queue, patch }, Plan::Configure(plan));
        }
        let edge = Rc::clone(self);
        Ok(call.respond_with(async move {
            if let Some(option) = job_control {
                edge.require_feature(Feature::JobControl, option).await?;
            }
            if let Some(preset) = preset {
                let retaining = presets::with_retention(preset, &patch);
                plan.withholds_retention =
                    edge.would_preset_remove_messages(tenant, &queue, (&patch, &retaining)).await?;
                if !plan.withholds_retention {
                    *patch = retaining;
                }
            }
            let row = match change {
                _ if if_absent => {
                    let (namespace, task) = namespace_and_task(&queue);
                    edge.create_queue(tenant, Arc::clone(&queue), &patch, (QueueOptions::implicit(), namespace, task))
                        .await?
                }
                Ok(()) => {
                    if (follows_names || may_unrank)
                        && let Some(row) = edge.queue_row(tenant, &queue, id).await?
                    {
                        let topics = edge.query(ListTopics { tenant, id: Some(row.id) }).await?;
                        let listed = topics.first().map(|topic| topic.indexing());
                        if follows_names {
                            patch.topic.indexing = listed;
                        } else {
                            patch.topic.occasion = Occasion::Choice { listed };
                        }
                    }
                    edge.change_queue(tenant, queue, id, &patch, may_create).await?
                }
                Err(refusal) => match edge.ensure_queue(tenant, queue, &patch).await?.ok_or(refusal)? {
                    Ensured::Found(row) if !may_describe => return Ok(bare_reply(&row)),
                    Ensured::Found(row) | Ensured::Created(row) => row,
                },
            };
            Ok(plan.reply(&row))
        }))
    }

    fn direct_writes_obstacle(&self) -> Option<&'static str> {
        let lacks_feature = !self.has_feature(Feature::BodiesApart);
        self.node.config.direct_writes_obstacle.or(lacks_feature.then_some("it needs the store feature bodiesApart"))
    }

    /// What this broker can put in force of a queue's options.
    pub(super) fn option_support(&self) -> Broker {
        Broker {
            has_job_options: self.node.config.has_job_options,
            encrypts: self.node.config.has_encryption_key && self.has_feature(Feature::Encryption),
            may_remap: self.has_feature(Feature::KafkaRemapping),
            direct_writes_obstacle: self.direct_writes_obstacle(),
        }
    }

    /// Creates a queue, or finds that the patch would not change it. `None` if it would.
    async fn ensure_queue(
        &self,
        tenant: TenantId,
        name: Arc<str>,
        patch: &OptionsPatch,
    ) -> Result<Option<Ensured>, ApiError> {
        for _ in 0..ATTEMPTS_MAX {
            let Some(row) = self.queue_row(tenant, &name, None).await? else {
                match self.create_queue(tenant, Arc::clone(&name), patch, (QueueOptions::default(), "", "")).await {
                    Err(error) if error.code == Code::QueueExists => continue,
                    created => return created.map(|row| Some(Ensured::Created(row))),
                }
            };
            let labels = (&*row.namespace, &*row.task);
            let (mut options, namespace, task) =
                with_retention(patch, &row.options).apply(&row.options, labels.0, labels.1);
            options.encryption_enabled |= self.node.config.requires_encryption && row.options.encryption_enabled;
            if options == row.options && (&*namespace, &*task) == labels {
                return Ok(Some(Ensured::Found(*row)));
            }
            if options != row.options || labels != namespace_and_task(&name) {
                break;
            }
            // A new queue gets its labels by a second write.
            queen_runtime::sleep(CREATION_PAUSE).await;
        }
        Ok(None)
    }

    /// Creates a queue, unless there is one with this name. The patch applies to these options, namespace and task.
    async fn create_queue(
        &self,
        tenant: TenantId,
        name: Arc<str>,
        patch: &OptionsPatch,
        (base, namespace, task): (QueueOptions, &str, &str),
    ) -> Result<QueueRow, ApiError> {
        self.check_durable_storage(tenant, 0)?;
        let labels = namespace_and_task(&name);
        let (options, namespace, task) = with_retention(patch, &base).apply(&base, namespace, task);
        let has_own_labels = (&*namespace, &*task) != labels;
        let request = Request::CreateTopic { tenant, name: Arc::clone(&name), options: Box::new(options.clone()) };
        let Answer::TopicCreated(Some(id)) = self.ask_log(request).await? else {
            return Err(ApiError::new(Code::QueueExists, format!("There is a queue {name:?}; nothing was changed")));
        };
        if has_own_labels {
            let labels =
                OptionsPatch { namespace: Change::Set(namespace), task: Change::Set(task), ..OptionsPatch::default() };
            return self.change_queue(tenant, name, Some(id), &labels, false).await;
        }
        // With QUEEN_ENCRYPTION_REQUIRED, it has more than was asked for.
        if self.node.config.has_encryption_key
            && let Ok(Some(row)) = self.queue_row(tenant, &name, Some(id)).await
        {
            return Ok(*row);
        }
        Ok(QueueRow { id, tenant, name, namespace: namespace.into(), task: task.into(), created_us: 0, options })
    }

    /// Changes a queue. If there is none, it is only created for a call without conditions.
    async fn change_queue(
        &self,
        tenant: TenantId,
        queue: Arc<str>,
        id: Option<QueueId>,
        patch: &OptionsPatch,
        may_create: bool,
    ) -> Result<QueueRow, ApiError> {
        for _ in 0..ATTEMPTS_MAX {
            let request = match self.queue_row(tenant, &queue, id).await? {
                None if id.is_some() || patch.topic.based_on.is_some() => return Err(ApiError::queue_gone(&queue)),
                None if !may_create => return Err(ApiError::failed(&Failure::needs_create(&queue))),
                None => {
                    let patch = Box::new(with_retention(patch, &QueueOptions::default()));
                    Request::Configure { tenant, queue: Arc::clone(&queue), patch }
                }
                Some(row) if !patch.fits(&row.options) => {
                    let message = format!("Queue {queue:?} has other options than `ifOptions`; nothing was changed");
                    return Err(ApiError::new(Code::OptionsChanged, message));
                }
                Some(row) => {
                    let mut patch = with_retention(patch, &row.options);
                    if !patch.topic.configs.is_empty() {
                        patch.topic.based_on = Some(Box::new(row.options.clone()));
                    }
                    Request::ConfigureTopic(row, Box::new(patch))
                }
            };
            if let Answer::Configured(row) = self.ask_log(request).await? {
                return Ok(row);
            }
        }
        Err(ApiError::overloaded("Other requests keep changing this queue"))
    }
}

/// The option of a patch that needs the store feature `job-control`, because an older broker would drop it.
fn option_of_job_control(patch: &OptionsPatch, preset: Option<Preset>) -> Option<&'static str> {
    if patch.has_job_options == Change::Set(true) {
        return Some(if preset == Some(Preset::Jobs) { "The preset `jobs`" } else { "`jobOptions`" });
    }
    matches!(patch.dead_letter_retention_s, Change::Set(1..)).then_some("`deadLetterRetentionSeconds`")
}

/// The response for a caller who may not describe the queue.
fn bare_reply(row: &QueueRow) -> Reply {
    Reply::object(200, |body| {
        append_identity(body, row, ("", ""));
        member(body, "options").json(b"{}");
    })
}

/// The members of a response before `options`.
fn append_identity(body: &mut Vec<u8>, row: &QueueRow, (namespace, task): (&str, &str)) {
    member(body, "configured").boolean(true);
    member(body, "queueId").plain(row.id.text());
    member(body, "queue").text(&row.name);
    member(body, "namespace").text(namespace);
    member(body, "task").text(task);
    member(body, "partitionId").null();
    member(body, "storage").plain("segments");
}

/// Checks that the caller may apply a patch to a queue that exists.
fn check_change(guard: &Guard, queue: &str, patch: &OptionsPatch) -> Result<(), ApiError> {
    let TopicPatch { partitions, first_partitions, indexing, occasion, ref based_on, .. } = patch.topic;
    // A facade notes that its consumer uses the topic.
    let is_use = indexing.is_some() && *patch == TopicPatch { indexing, ..TopicPatch::default() }.into();
    if is_use && guard.check(Operation::Read, Resource::Topic(queue)).is_ok() {
        return Ok(());
    }
    if partitions.is_some() || first_partitions.is_some() || indexing.is_some() {
        // A facade stores the first width for its producer, who could also add partitions by pushing to them.
        if partitions.is_some() || !guard.allows(Operation::Write, Resource::Topic(queue)) {
            guard.check(Operation::Alter, Resource::Topic(queue))?;
        }
        let based_on = based_on.clone();
        let width = TopicPatch { partitions, first_partitions, indexing, occasion, based_on, ..TopicPatch::default() };
        if *patch == width.into() {
            return Ok(());
        }
    }
    guard.check(Operation::AlterConfigs, Resource::Topic(queue))
}

/// Adds the retention that follows from a patch's topic configs, on a queue with these options. What the patch says itself
/// stays.
fn with_retention(patch: &OptionsPatch, options: &QueueOptions) -> OptionsPatch {
    let (before, ..) = OptionsPatch { replace: patch.replace, ..OptionsPatch::default() }.apply(options, "", "");
    let mut patch = patch.clone();
    if patch.topic.configs.is_empty() {
        return patch;
    }
    let Ok(implied) = config::patch(&before, |configs| {
        for (name, value) in &patch.topic.configs {
            match value {
                Some(value) => configs.insert(name.clone(), value.clone()),
                None => configs.remove(name),
            };
        }
        Ok::<_, Infallible>(())
    });
    patch.retention_enabled = patch.retention_enabled.or(implied.retention_enabled);
    patch.retention_s = patch.retention_s.or(implied.retention_s);
    patch.completed_retention_s = patch.completed_retention_s.or(implied.completed_retention_s);
    patch.retention_bytes = patch.retention_bytes.or(implied.retention_bytes);
    patch
}

/// Checks topic configs as Kafka's listener does, and returns them as they are stored.
fn topic_configs(given: &durable::KafkaConfigs<'_>) -> Result<Vec<(String, Option<String>)>, ApiError> {
    /// The operation of IncrementalAlterConfigs that removes a config.
    const DELETE: i8 = 1;
    let mut checked = Configs::new();
    let configs = given.iter().map(|(name, value)| {
        let result = match value {
            Some(value) => config::set(&mut checked, name, Some(value)),
            None => config::Definition::named(name).and_then(|it| config::alter(&mut checked, it, DELETE, None)),
        };
        let invalid = |message| ApiError::bad_request(format!("in `kafkaConfigs`: {message}"));
        result.map_err(|error| invalid(error.message.unwrap_or_default()))?;
        Ok((name.to_string(), checked.remove(&**name)))
    });
    configs.collect()
}

fn patch(configure: durable::Configure<'_>) -> Result<OptionsPatch, ApiError> {
    let based_on = configure.conditions.options.map(serde_json::from_str::<KafkaOptions>).transpose();
    let based_on =
        based_on.map_err(|error| ApiError::bad_request(format!("in `ifOptions`: {:.200}", error.to_string())))?;
    let mut patch = OptionsPatch {
        replace: configure.replace,
        namespace: text(configure.namespace),
        task: text(configure.task),
        has_message_leases: configure.has_message_leases.map_or(Change::Keep, change),
        topic: TopicPatch {
            indexing: match configure.ranked {
                Some(Given::Value(true)) => Some(Indexing::Ranked),
                Some(Given::Value(false)) => Some(Indexing::Numbered),
                None | Some(Given::Default) => None,
            },
            plain_payloads: configure.plain_payloads.map_or(Change::Keep, change),
            hashes_names: configure.hashes_names.map_or(Change::Keep, change),
            based_on: based_on.map(|options| Box::new(options.into())),
            configs: topic_configs(&configure.kafka_configs)?,
            ..TopicPatch::default()
        },
        ..OptionsPatch::default()
    };
    for (number, given) in configure.numbers {
        set_number(&mut patch, number, given);
    }
    if let Some(preset) = configure.preset {
        presets::add_options(preset, &mut patch);
    }
    if patch.topic.indexing.is_some() {
        patch.topic.occasion = CHOICE;
    }
    for (switch, given) in configure.switches {
        set_switch(&mut patch, switch, given);
    }
    if let Some(given) = configure.sla {
        let text = if let Given::Value(target) = given { Some(target.to_string()) } else { None };
        patch.topic.configs.push((SLA.to_owned(), text));
    }
    Ok(patch)
}

fn text(given: Option<Given<std::borrow::Cow<'_, str>>>) -> Change<String> {
    match given {
        None => Change::Keep,
        Some(Given::Default) => Change::Default,
        Some(Given::Value(value)) => Change::Set(value.into_owned()),
    }
}

fn change<T>(given: Given<T>) -> Change<T> {
    match given {
        Given::Default => Change::Default,
        Given::Value(value) => Change::Set(value),
    }
}

fn set_number(patch: &mut OptionsPatch, number: Number, given: Given<i64>) {
    // A width cannot go back to a default.
    let width = || if let Given::Value(width) = given { u32::try_from(width).ok() } else { None };
    let option = match number {
        Number::KafkaWidth => return patch.topic.partitions = width(),
        Number::KafkaFirstWidth => return patch.topic.first_partitions = width(),
        Number::LeaseS => &mut patch.lease_s,
        Number::RetryLimit => &mut patch.retry_limit,
        Number::DeliveryLimit => &mut patch.delivery_limit,
        Number::DeadLetterRetentionS => &mut patch.dead_letter_retention_s,
        Number::DelayedS => &mut patch.delayed_s,
        Number::WindowBufferS => &mut patch.window_buffer_s,
        Number::MinPopWaitMs => &mut patch.min_pop_wait_ms,
        Number::DedupWindowS => &mut patch.dedup_window_s,
        Number::RetentionS => &mut patch.retention_s,
        Number::CompletedRetentionS => &mut patch.completed_retention_s,
        Number::MaxWaitS => &mut patch.max_wait_s,
        Number::RetentionBytes => &mut patch.retention_bytes,
        Number::Priority => &mut patch.priority,
        Number::TtlS => &mut patch.ttl_s,
        Number::MaxSize => &mut patch.max_size,
        Number::RetryDelayMs => &mut patch.retry_delay_ms,
        Number::BackoffMs => &mut patch.backoff.first_ms,
        Number::BackoffFactor => &mut patch.backoff.factor,
        Number::BackoffMaxMs => &mut patch.backoff.max_ms,
        Number::BackoffJitterPercent => &mut patch.backoff.jitter_percent,
        Number::RetentionSinkHoldMaxS => &mut patch.retention_sink_hold_max_s,
    };
    *option = change(given);
}

fn set_switch(patch: &mut OptionsPatch, switch: Switch, given: Given<bool>) {
    let as_config = |name: &str| (name.to_owned(), (given == Given::Value(true)).then(|| "true".to_owned()));
    let option = match switch {
        // These come last, so they win over `kafkaConfigs`.
        Switch::WriteCaching => return patch.topic.configs.push(as_config(WRITE_CACHING)),
        Switch::DirectWrites => return patch.topic.configs.push(as_config(DIRECT_WRITES)),
        Switch::KafkaUsed => {
            if let (Given::Value(is_used), Some(_)) = (given, patch.topic.indexing) {
                patch.topic.occasion = if is_used { Occasion::Use } else { Occasion::Look };
            }
            return;
        }
        Switch::DeadLetterQueue => &mut patch.dead_letter_queue,
        Switch::DlqAfterMaxRetries => &mut patch.dlq_after_max_retries,
        Switch::EncryptionEnabled => &mut patch.encryption_enabled,
        Switch::JobOptions => &mut patch.has_job_options,
        Switch::RetentionEnabled => &mut patch.retention_enabled,
        Switch::RetentionSinkHold => &mut patch.retention_sink_hold,
    };
    *option = change(given);
}

impl ConfigurePlan {
    /// The response, which names the options that were asked for in vain.
    pub(super) fn reply(&self, row: &QueueRow) -> Reply {
        let mut notes = ineffective_options(&self.asked, &row.options, self.broker);
        notes.extend(self.withholds_retention.then(|| presets::RETENTION_WITHHELD.to_owned()));
        let header_lines = ignored_line(notes).into();
        Reply { header_lines, ..Reply::object(200, |body| self.append(body, row)) }
    }

    /// The members of `200 {"configured","queueId","queue","namespace","task","partitionId","storage","options"}`.
    /// The options are those now in effect. If they ask for encryption, `encryptionActive` tells whether it takes
    /// place.
    fn append(&self, body: &mut Vec<u8>, row: &QueueRow) {
        if let Some(reason) = self.why_not_encrypted().filter(|_| self.asked.encryption_enabled == Change::Set(true)) {
            let queue = &*row.name;
            tracing::warn!(queue, "encryptionEnabled is stored and shown, but payloads are not encrypted: {reason}");
        }
        if let Some(reason) = row.options.why_not_direct(self.broker.direct_writes_obstacle) {
            tracing::warn!(queue = &*row.name, "directWrites is stored and shown, but ignored: {reason}");
        }
        if row.options.is_retention_overruled() {
            let queue = &*row.name;
            tracing::warn!(queue, "retention is stored and shown, but removes nothing: cleanup.policy lacks delete");
        }
        append_identity(body, row, (&row.namespace, &row.task));
        if !self.shows_options {
            let options = serde_json::to_vec(&KafkaOptions::from(&row.options)).expect("its keys are strings");
            return member(body, "options").json(&options);
        }
        member(body, "options").object(|body| append_options(body, row));
        append_effects(body, &row.options, self.broker);
        if row.options.encryption_enabled {
            member(body, "encryptionActive").boolean(self.has_key && self.has_feature);
        }
    }

    fn why_not_encrypted(&self) -> Option<String> {
        match (self.has_key, self.has_feature) {
            (true, true) => None,
            (true, false) => Some(format!("the store feature encryption is off; {}", Feature::Encryption.remedy())),
            (false, _) => Some("QUEEN_ENCRYPTION_KEY has no key".into()),
        }
    }
}

/// Appends the members of the options object.
pub(super) fn append_options(body: &mut Vec<u8>, row: &QueueRow) {
    let options = &row.options;
    append_topic_options(body, &options.topic, true);
    if options.topic.hashes_names {
        member(body, "kafkaPartitioner").plain("hash");
    }
    if options.topic.plain_payloads {
        member(body, "kafkaPayload").plain("plain");
    }
    append_optional(body, options);
    for (name, value) in [
        ("leaseTime", options.lease_s),
        ("retryLimit", options.retry_limit),
        ("delayedProcessing", options.delayed_s),
        ("windowBuffer", options.window_buffer_s),
        ("minPopWaitTime", options.min_pop_wait_ms),
        ("dedupWindowSeconds", options.dedup_window_s),
        ("retentionSeconds", options.retention_s),
        ("completedRetentionSeconds", options.completed_retention_s),
        ("maxWaitTimeSeconds", options.max_wait_s),
        ("priority", options.priority),
        ("ttl", options.ttl_s),
        ("maxSize", options.max_size),
        ("retryDelay", options.retry_delay_ms),
        ("retentionSinkHoldMaxSeconds", options.retention_sink_hold_max_s),
    ] {
        member(body, name).signed(value);
    }
    for (name, value) in [
        ("deadLetterQueue", options.dead_letter_queue),
        ("dlqAfterMaxRetries", options.dlq_after_max_retries),
        ("encryptionEnabled", options.encryption_enabled),
        ("retentionEnabled", options.retention_enabled),
        ("retentionSinkHold", options.retention_sink_hold),
    ] {
        member(body, name).boolean(value);
    }
}

/// Appends `kafkaPartitions`, `kafkaWidth` and `kafkaConfigs`, if the queue has them.
pub(super) fn append_topic_options(body: &mut Vec<u8>, topic: &TopicOptions, shows_configs: bool) {
    if let Some(indexing) = topic.indexing {
        member(body, "kafkaPartitions").plain(if indexing == Indexing::Ranked { "ranked" } else { "numbered" });
    }
    if let Some(width) = topic.partitions {
        member(body, "kafkaWidth").number(width.into());
    }
    if shows_configs && !topic.configs.is_empty() {
        member(body, "kafkaConfigs").json(&serde_json::to_vec(&topic.configs).expect("it has only strings"));
    }
}

/// Appends the options that are only shown once they are set.
pub(super) fn append_optional(body: &mut Vec<u8>, options: &QueueOptions) {
    if let Some(target) = options.sla() {
        member(body, "sla").text(&target.to_string());
    }
    if options.leases_messages() {
        member(body, "leaseMode").plain("message");
    }
    if options.has_job_options {
        member(body, "jobOptions").boolean(true);
    }
    if options.write_caching() {
        member(body, "writeCaching").boolean(true);
    }
    if options.asks_for_direct_writes() {
        member(body, "directWrites").boolean(true);
    }
    for (name, limit) in [
        ("deliveryLimit", options.delivery_limit),
        ("retentionBytes", options.retention_bytes),
        ("deadLetterRetentionSeconds", options.dead_letter_retention_s),
    ] {
        if limit > 0 {
            member(body, name).signed(limit);
        }
    }
    let Backoff { first_ms, factor, max_ms, jitter_percent } = options.backoff;
    for (name, value) in [
        ("backoffMs", first_ms),
        ("backoffFactor", factor),
        ("backoffMaxMs", max_ms),
        ("backoffJitterPercent", jitter_percent),
    ] {
        if let Some(value) = value {
            member(body, name).number(value.into());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_option_is_applied() {
        let body = br#"{"queue":"q","mode":"replace","namespace":"n","options":{"task":null,"leaseTime":1,
            "retryLimit":2,"delayedProcessing":3,"windowBuffer":4,"minPopWaitTime":5,"dedupWindowSeconds":6,
            "retentionSeconds":7,"completedRetentionSeconds":8,"maxWaitTimeSeconds":9,"priority":10,"ttl":11,
            "maxSize":12,"retryDelay":13,"retentionSinkHoldMaxSeconds":14,"deliveryLimit":15,"deadLetterQueue":false,
            "leaseMode":"message","jobOptions":true,"deadLetterRetentionSeconds":21,
            "retentionBytes":16000000000,"backoffMs":17,"backoffFactor":18,"backoffMaxMs":19,"backoffJitterPercent":20,
            "dlqAfterMaxRetries":false,"encryptionEnabled":true,"retentionEnabled":true,"retentionSinkHold":true}}"#;
        let patch = patch(parse_configure(body, 8).expect("a configuration")).expect("a patch");
        assert!(patch.replace);
        let (options, namespace, task) = patch.apply(&QueueOptions::default(), "old", "old");
        assert_eq!((&*namespace, &*task), ("n", ""));
        assert_eq!(
            options,
            QueueOptions {
                topic: Default::default(),
                lease_s: 1,
                has_message_leases: true,
                retry_limit: 2,
                delivery_limit: 15,
                dead_letter_retention_s: 21,
                delayed_s: 3,
                window_buffer_s: 4,
                min_pop_wait_ms: 5,
                dedup_window_s: 6,
                retention_s: 7,
                completed_retention_s: 8,
                max_wait_s: 9,
                retention_bytes: 16_000_000_000,
                has_job_options: true,
                priority: 10,
                ttl_s: 11,
                max_size: 12,
                retry_delay_ms: 13,
                is_retry_delay_set: true,
                backoff: Backoff { first_ms: Some(17), factor: Some(18), max_ms: Some(19), jitter_percent: Some(20) },
                retention_sink_hold_max_s: 14,
                dead_letter_queue: false,
                dlq_after_max_retries: false,
                encryption_enabled: true,
                retention_enabled: true,
                retention_sink_hold: true,
            }
        );
    }
}
