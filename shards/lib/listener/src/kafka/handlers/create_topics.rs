//! CreateTopics: creates queues with a width and topic configs.

use queen_auth::{Access, Operation, Resource};
use queen_kafka::{
    KafkaError,
    access::Needs,
    assignment,
    config::{self, Configs},
    topic::{TopicRef, as_topic_id, check_name},
};
use queen_model::{id::QueueId, kafka::request::PARTITIONS_MAX, options::QueueOptions};
use queen_wire::kafka::{
    ErrorCode,
    create_topics::{Request, RequestTopic, Response, ResponseConfig, ResponseTopic},
};

use super::{Call, Host, check_change, for_each, remove_repeats};
use crate::kafka::{checklist::Right, storage::Storage};

pub(super) async fn serve<'a>(call: Call<'_, impl Host>, mut request: Request<'a>) -> Response<'a> {
    let repeated = remove_repeats(&mut request.topics, |topic| topic.name).await;
    call.prepare(request.topics.iter().map(|topic| Resource::Topic(topic.name))).await;
    let topics = for_each(request.topics.iter().enumerate(), async |(place, topic)| {
        let created = async {
            check_change(call, place, repeated.contains(topic.name))?;
            create_topic(call, topic, request.validate_only).await
        };
        let created =
            created.await.inspect_err(|error| call.audit_refusal(place, topic.name, request.validate_only, error));
        created.unwrap_or_else(|error| ResponseTopic {
            name: topic.name.into(),
            error_code: error.code,
            error_message: error.message,
            ..ResponseTopic::default()
        })
    });
    let topics = topics.await;
    Response { throttle_time_ms: call.throttle_time_ms(), topics }
}

async fn create_topic<'a, H: Host>(
    call: Call<'_, H>,
    topic: &RequestTopic<'a>,
    validate_only: bool,
) -> Result<ResponseTopic<'a>, KafkaError> {
    let name = topic.name;
    call.authorize_creation(Needs::of(call.api).access, name).await?;
    check_name(name)?;
    let may = |operation| call.client.authority().allows(Access::Read, operation, Resource::Topic(name));
    let exists = || KafkaError::new(ErrorCode::TOPIC_ALREADY_EXISTS, format_args!("Topic '{name}' already exists."));
    // A broker shows a facade no topic that its client may not describe. Creating it finds out too.
    let can_look = !H::Storage::CHECKS_RIGHTS || may(Operation::Describe);
    if can_look && call.topic_row(&TopicRef::Name(name.into())).await?.is_some() {
        return Err(exists());
    }
    let width = assignment::requested_width(topic, &call.kafka.view().cluster)?.map(check_width).transpose()?;
    let options = options(call, topic, width)?;
    let id = if validate_only {
        QueueId::default()
    } else {
        let id = create(call, name, options.clone()).await?.ok_or_else(exists)?;
        call.audit(name, ErrorCode::NONE);
        call.warn_of_ignored_configs(name, &options);
        id
    };
    if width.is_none() && !validate_only {
        call.kafka.topics.note_default_width(name);
    }
    let created = ResponseTopic { name: name.into(), topic_id: as_topic_id(id), ..ResponseTopic::default() };
    if !may(Operation::DescribeConfigs) {
        return Ok(ResponseTopic { topic_config_error_code: ErrorCode::TOPIC_AUTHORIZATION_FAILED, ..created });
    }
    let configs = config::describe(&options).map(|(definition, value, source)| ResponseConfig {
        name: definition.name.into(),
        value: Some(value),
        config_source: source as i8,
        ..ResponseConfig::default()
    });
    Ok(ResponseTopic {
        num_partitions: options.topic.partitions.map_or(-1, u32::cast_signed),
        replication_factor: 1,
        configs: configs.collect(),
        ..created
    })
}

/// Creates a topic. Returns its id, or `None` if it exists.
pub(super) async fn create(
    call: Call<'_, impl Host>,
    name: &str,
    options: QueueOptions,
) -> Result<Option<QueueId>, KafkaError> {
    call.checklist().require(Right::Create(name))?;
    call.client.unknown_topics.note_created(name);
    call.unthrottled(async || call.kafka.storage().create_topic(&call.credential(), name, options.clone()).await)
        .await
        .map_err(|refusal| call.refused(refusal))
}

/// The options of a new topic. Any replication factor is accepted, because replication is up to the database.
fn options(
    call: Call<'_, impl Host>,
    topic: &RequestTopic<'_>,
    width: Option<u32>,
) -> Result<QueueOptions, KafkaError> {
    let options = config::with_retention_ms(call.kafka.topics.options(width), call.kafka.config.default_retention_ms);
    let set_all = |configs: &mut Configs| {
        topic.configs.iter().try_for_each(|config| config::set(configs, config.name, config.value))
    };
    let patch = config::patch(&options, |configs| config::check_lags(configs, set_all))?;
    Ok(patch.apply(&options, "", "").0)
}

pub(super) fn check_width(count: i32) -> Result<u32, KafkaError> {
    u32::try_from(count).ok().filter(|count| (1..=PARTITIONS_MAX).contains(count)).ok_or_else(|| {
        KafkaError::new(
            ErrorCode::INVALID_PARTITIONS,
            format_args!("A topic has 1 to {PARTITIONS_MAX} partitions, not {count}"),
        )
    })
}
