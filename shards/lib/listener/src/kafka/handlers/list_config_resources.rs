//! ListConfigResources: the topics, the brokers, and the groups on which a config is set. Topics and groups need Describe.

use queen_auth::{Access, Operation, Resource};
use queen_kafka::topic::check_name;
use queen_wire::kafka::{
    ErrorCode,
    list_config_resources::{ConfigResource, Request, Response},
};

use super::{
    Call, Host,
    describe_configs::{BROKER, GROUP, TOPIC},
    pacing,
};
use crate::kafka::storage::Storage;

/// Kafka's other types. There are no such resources here.
const BROKER_LOGGER: i8 = 8;
const CLIENT_METRICS: i8 = 16;

pub(super) async fn serve(call: Call<'_, impl Host>, request: Request) -> Response<'static> {
    let types = if call.version == 0 { &[CLIENT_METRICS][..] } else { &request.resource_types };
    match list(call, types).await {
        Ok(config_resources) => Response { config_resources, ..Response::default() },
        Err(error_code) => Response { error_code, ..Response::default() },
    }
}

async fn list(call: Call<'_, impl Host>, types: &[i8]) -> Result<Vec<ConfigResource<'static>>, ErrorCode> {
    call.authorize(Resource::Cluster).await.map_err(|error| error.code)?;
    if !types.iter().all(|&it| matches!(it, TOPIC | BROKER | BROKER_LOGGER | CLIENT_METRICS | GROUP)) {
        return Err(ErrorCode::UNSUPPORTED_VERSION);
    }
    let is_wanted = |resource_type| types.is_empty() || types.contains(&resource_type);
    let entry = |resource_type, name: &str| ConfigResource { resource_name: name.to_owned().into(), resource_type };
    let (mut resources, credential) = (Vec::new(), call.credential());
    let is_shown = |resource: Resource<'_>| call.client.authority().allows(Access::Read, Operation::Describe, resource);
    if is_wanted(GROUP) {
        for name in call.storage().configured_groups(&credential).await.map_err(|it| call.refused(it).code)? {
            resources.extend(is_shown(Resource::Group(&name)).then(|| entry(GROUP, &name)));
            pacing::next_part().await;
        }
    }
    if is_wanted(BROKER) {
        resources.extend(call.kafka.view().cluster.nodes().iter().map(|node| entry(BROKER, &node.id.to_string())));
    }
    if is_wanted(TOPIC) {
        let rows = call.kafka.topics.list(&credential).await.map_err(|it| call.refused(it).code)?;
        for name in rows.iter().map(|row| &row.queue.name) {
            resources.extend((check_name(name).is_ok() && is_shown(Resource::Topic(name))).then(|| entry(TOPIC, name)));
            pacing::next_part().await;
        }
    }
    Ok(resources)
}
