//! DescribeConfigs: the configs of topics and groups, and the broker's settings under Kafka's names.

use std::borrow::Cow;

use queen_auth::Resource;
use queen_kafka::{
    KafkaError,
    config::{self, Definition, Kind, Source},
    topic::{TopicRef, check_name, is_internal},
};
use queen_model::{
    kafka::transactions::ID_EXPIRY_US,
    options::{DIRECT_WRITES, QueueOptions},
};
use queen_wire::kafka::{
    ErrorCode,
    describe_configs::{Config, Request, RequestResource, Response, ResponseResource, Synonym},
};

use super::{Call, Frame, Host, for_each, group_configs, remove_repeats};
use crate::kafka::topics::Freshness;

/// The types of resources.
pub(super) const TOPIC: i8 = 2;
pub(super) const BROKER: i8 = 4;
pub(super) const GROUP: i8 = 32;

type Entry = (Definition, Cow<'static, str>, Source);

pub(super) async fn serve(call: Call<'_, impl Host>, mut request: Request<'_>) -> Frame {
    remove_repeats(&mut request.resources, |resource| (resource.resource_type, resource.resource_name)).await;
    call.prepare(request.resources.iter().map(|it| resource_of(it.resource_type, it.resource_name))).await;
    let results = for_each(&request.resources, async |resource| {
        let (entries, error) = match entries(call, resource).await {
            Ok(entries) => (entries, KafkaError::default()),
            Err(error) => (Vec::new(), error),
        };
        let keys = resource.configuration_keys.as_deref().unwrap_or_default();
        let wanted = entries.into_iter().filter(|(definition, ..)| keys.is_empty() || keys.contains(&definition.name));
        ResponseResource {
            error_code: error.code,
            error_message: error.message,
            resource_type: resource.resource_type,
            resource_name: resource.resource_name.into(),
            configs: wanted.map(|entry| describe(entry, &request)).collect(),
        }
    });
    let response = Response { throttle_time_ms: 0, results: results.await };
    let frame = call.respond(&response).await;
    queen_runtime::drop_all(response.results).await;
    frame
}

/// What rules call a resource with configs.
pub(super) fn resource_of(resource_type: i8, name: &str) -> Resource<'_> {
    match resource_type {
        TOPIC => Resource::Topic(name),
        GROUP => Resource::Group(name),
        _ => Resource::Cluster,
    }
}

async fn entries(call: Call<'_, impl Host>, resource: &RequestResource<'_>) -> Result<Vec<Entry>, KafkaError> {
    call.authorize(resource_of(resource.resource_type, resource.resource_name)).await?;
    let (name, id) = (resource.resource_name, call.kafka.config.node.id);
    let message = match resource.resource_type {
        TOPIC => {
            if !is_internal(name) {
                check_name(name)?;
            }
            let topic = call.topic(&TopicRef::Name(name.into()), Freshness::Confirmed).await?;
            return Ok(topic_entries(&topic.get().row.queue.options, call.kafka.config.direct_writes_obstacle));
        }
        GROUP => return Ok(config::group::describe(group_configs::read(call, name).await?.values).collect()),
        BROKER if name.is_empty() || name == id.to_string() => {
            call.require(Resource::Cluster)?;
            return Ok(broker_entries(call));
        }
        BROKER => format!("Unexpected broker id, expected {id} or empty string, but received {name}"),
        other => format!("Resource type {other} has no configs: ask for a topic (2), a broker (4) or a group (32)"),
    };
    Err(KafkaError::new(ErrorCode::INVALID_REQUEST, message))
}

/// If `direct.writes` is ignored, its documentation is the reason.
fn topic_entries(options: &QueueOptions, direct_writes_obstacle: Option<&'static str>) -> Vec<Entry> {
    let reason = options.why_not_direct(direct_writes_obstacle);
    let entries = config::describe(options).map(|(definition, value, source)| {
        let documentation = reason.filter(|_| definition.name == DIRECT_WRITES).unwrap_or(definition.documentation);
        (Definition { documentation, ..definition }, value, source)
    });
    entries.collect()
}

fn broker_entries(call: Call<'_, impl Host>) -> Vec<Entry> {
    const INT: Kind = Kind::Int(0, i32::MAX);
    const TEXT: Kind = Kind::Word(&[]);
    let config = &call.kafka.config;
    let entry = |name, kind, value: &dyn ToString, documentation| {
        (
            Definition { name, kind, default: None, broker_name: None, documentation },
            value.to_string().into(),
            Source::Broker,
        )
    };
    let [listeners, advertised] = config.listener_configs();
    let mut entries = vec![
        entry("advertised.listeners", TEXT, &advertised, "QUEEN_KAFKA_ADVERTISED_ADDR"),
        entry(
            "auto.create.topics.enable",
            Kind::Boolean,
            &config.auto_creates_topics,
            "QUEEN_KAFKA_AUTO_CREATE_TOPICS",
        ),
        entry("broker.id", INT, &config.node.id, "QUEEN_KAFKA_NODE_ID"),
        entry("default.replication.factor", INT, &1, "Replication is up to the database."),
        entry("delete.topic.enable", Kind::Boolean, &true, "Clients with the role admin may delete topics."),
        entry(
            "group.consumer.heartbeat.interval.ms",
            INT,
            &config.consumer_groups.heartbeat_interval_ms,
            "QUEEN_KAFKA_GROUP_CONSUMER_HEARTBEAT_INTERVAL_MS",
        ),
        entry(
            "group.consumer.session.timeout.ms",
            INT,
            &config.consumer_groups.session_timeout_ms,
            "QUEEN_KAFKA_GROUP_CONSUMER_SESSION_TIMEOUT_MS",
        ),
        entry("group.initial.rebalance.delay.ms", INT, &config.groups.join_delay_ms, "QUEEN_KAFKA_GROUP_JOIN_DELAY_MS"),
        entry(
            "group.max.session.timeout.ms",
            INT,
            &config.groups.session_max_ms,
            "QUEEN_KAFKA_GROUP_MAX_SESSION_TIMEOUT_MS",
        ),
        entry(
            "group.min.session.timeout.ms",
            INT,
            &config.groups.session_min_ms,
            "QUEEN_KAFKA_GROUP_MIN_SESSION_TIMEOUT_MS",
        ),
        entry("listeners", TEXT, &listeners, "QUEEN_KAFKA_ADDR"),
        entry(
            "log.retention.ms",
            Kind::Long(-1),
            &config.default_retention_ms.map_or(-1, u64::cast_signed),
            "QUEEN_KAFKA_DEFAULT_RETENTION_MS",
        ),
        entry("max.connections", INT, &config.max_connections, "QUEEN_KAFKA_MAX_CONNECTIONS"),
        entry("node.id", INT, &config.node.id, "QUEEN_KAFKA_NODE_ID"),
        entry("num.partitions", INT, &config.default_partitions.of_new(), "QUEEN_KAFKA_DEFAULT_PARTITIONS"),
        entry("transaction.max.timeout.ms", INT, &config.transaction_timeout_max_ms, "QUEEN_KAFKA_TXN_MAX_TIMEOUT_MS"),
        entry(
            "transaction.partition.verification.enable",
            Kind::Boolean,
            &true,
            "A partition only takes the batches of a transaction that it belongs to.",
        ),
        entry(
            "transactional.id.expiration.ms",
            INT,
            &(ID_EXPIRY_US / 1000),
            "A transactional id is forgotten when it has not been used for this long.",
        ),
    ];
    entries.extend(topic_defaults());
    entries
}

/// The defaults of topic configs, under the names that they have at a broker. Tools read `message.max.bytes` there.
fn topic_defaults() -> impl Iterator<Item = Entry> {
    config::describe(&QueueOptions::default()).filter_map(|(definition, value, _)| {
        let name = definition.broker_name?;
        Some((Definition { name, broker_name: None, ..definition }, value, Source::Broker))
    })
}

fn describe((definition, value, source): Entry, request: &Request<'_>) -> Config<'static> {
    let set = (source != Source::Default).then(|| Synonym {
        name: definition.name.into(),
        value: Some(value.clone()),
        source: source as i8,
    });
    let default = definition.broker_name.map(|name| Synonym {
        name: name.into(),
        value: definition.default.map(Into::into),
        source: Source::Default as i8,
    });
    Config {
        name: definition.name.into(),
        synonyms: set.into_iter().chain(default).filter(|_| request.include_synonyms).collect(),
        value: Some(value),
        read_only: source == Source::Broker,
        config_source: source as i8,
        is_sensitive: false,
        config_type: definition.kind.type_code(),
        documentation: request.include_documentation.then(|| definition.documentation.into()),
    }
}
