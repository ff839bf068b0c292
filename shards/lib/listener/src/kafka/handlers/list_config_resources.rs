//! ListConfigResources: the topics, the brokers, and the groups on which a config is set. Topics and groups need Describe.

use queen_auth::{Resource, ResourceType};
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
    let (storage, code_of) = (call.storage_for(Resource::Cluster)?, |refusal| call.refused(refusal).code);
    if is_wanted(GROUP) {
        let names = storage.configured_groups(&credential).await.map_err(code_of)?;
        call.expect_filter(ResourceType::Group);
        let are_shown = call.describes_each(ResourceType::Group, names.iter().map(|name| &**name)).await;
        for (name, is_shown) in names.iter().zip(are_shown.map_err(code_of)?) {
            resources.extend(is_shown.then(|| entry(GROUP, name)));
            pacing::next_part().await;
        }
    }
    if is_wanted(BROKER) {
        resources.extend(call.kafka.view().cluster.nodes().iter().map(|node| entry(BROKER, &node.id.to_string())));
    }
    if is_wanted(TOPIC) {
        let rows = call.kafka.topics.list(&credential).await.map_err(code_of)?;
        call.expect_filter(ResourceType::Topic);
        let names = rows.iter().map(|row| &*row.queue.name);
        let are_shown = call.describes_each(ResourceType::Topic, names.clone()).await;
        for (name, is_shown) in names.zip(are_shown.map_err(code_of)?) {
            resources.extend((is_shown && check_name(name).is_ok()).then(|| entry(TOPIC, name)));
            pacing::next_part().await;
        }
    }
    Ok(resources)
}
