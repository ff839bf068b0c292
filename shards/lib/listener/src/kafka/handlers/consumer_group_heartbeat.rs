//! ConsumerGroupHeartbeat: checks the request, and hands it to the group's coordinator.

use queen_auth::Resource;
use queen_kafka::{KafkaError, group::consumer::Heartbeat};
use queen_model::kafka::groups::GroupType;
use queen_runtime::random;
use queen_wire::kafka::{
    ErrorCode,
    consumer_group_heartbeat::{Request, Response},
};

use super::{Call, Host, pacing};
use crate::kafka::{
    groups::{GroupAnswer, GroupRequest},
    storage::Storage,
};

pub(super) async fn serve(
    call: Call<'_, impl Host>,
    request: Request<'_>,
    client_id: Option<&str>,
) -> Response<'static> {
    beat(call, &request, client_id).await.unwrap_or_else(|KafkaError { code, message }| {
        if let (ErrorCode::GROUP_MAX_SIZE_REACHED | ErrorCode::GROUP_ID_NOT_FOUND, Some(message)) = (code, &message) {
            call.warn(
                "refused a member of a Kafka group",
                format_args!("{message} (the group is {:?})", request.group_id),
            );
        }
        Response { error_code: code, error_message: message, ..Response::default() }
    })
}

async fn beat<H: Host>(
    call: Call<'_, H>,
    request: &Request<'_>,
    client_id: Option<&str>,
) -> Result<Response<'static>, KafkaError> {
    call.authorize(Resource::Group(request.group_id)).await?;
    let topics = request.subscribed_topic_names.as_deref().unwrap_or_default();
    call.prepare(topics.iter().map(|name| Resource::Topic(name))).await;
    for name in topics {
        call.authorize(Resource::Topic(name)).await?;
        pacing::next_part().await;
    }
    let (client_id, client_host) = (client_id.unwrap_or_default().to_owned(), format!("/{}", call.client.address.ip()));
    let (version, entropy) = (call.version, u128::from_ne_bytes(random::bytes()));
    let owned = request.topic_partitions.iter().flatten().map(|topic| topic.partitions.len()).sum();
    let mut heartbeat =
        pacing::sliced(owned, || Heartbeat::new(request, version, client_id, client_host, entropy)).await?;
    heartbeat.group_type = call.group_type();
    if heartbeat.group_type == GroupType::Share && heartbeat.is_join() {
        call.check_share_group(request.group_id).await?;
    }
    if H::Storage::CHECKS_RIGHTS && heartbeat.is_join() && call.own_group(request.group_id).await.is_ok() {
        call.storage_for(Resource::Group(request.group_id))?.note_group(&call.credential(), request.group_id);
    }
    match call.ask_group(request.group_id, GroupRequest::ConsumerHeartbeat(Box::new(heartbeat))).await? {
        GroupAnswer::Heartbeat(outcome) => outcome,
        _ => unreachable!("the answer matches the request"),
    }
}
