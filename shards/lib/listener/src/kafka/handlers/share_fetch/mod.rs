//! ShareFetch and ShareAcknowledge: a member of a share group settles its records, and acquires further ones.
//!
//! This file takes a request through its session, [`exchange`] through storage, and [`response`] encodes the outcome.

mod exchange;
mod response;

use std::sync::Arc;

use queen_auth::{Protocol, Quota, Resource};
use queen_kafka::{
    KafkaError,
    share_session::{CLOSING_EPOCH, OPENING_EPOCH, check_fetch, forgotten_keys},
};
use queen_model::{
    id::LeaseId,
    kafka::{groups::GroupId, share::lease_of},
    leases::Holder,
};
use queen_wire::kafka::{
    ErrorCode, share_acknowledge,
    share_fetch::{Request, Response},
};

use self::exchange::{Exchange, Wanted};
use super::{
    BUDGET_PAUSE, Call, Frame, Host,
    fetch::{RESPONSE_BYTES_MAX, WAIT_MAX_MS},
    pacing,
};
use crate::kafka::{Authority, Limit, share_sessions::Member, throttle};

/// The age at which a session reads its group's configs again.
const CONFIGS_AGE_MAX_MS: u64 = 5000;

/// The length of a UUID with hyphens, which is Kafka's limit.
const MEMBER_ID_CHARS_MAX: usize = 36;

/// Batches are paid for after they are sent: the next fetch only acknowledges, and has the throttle time.
pub(super) async fn serve(
    call: Call<'_, impl Host>,
    request: Request<'_>,
    client_id: Option<&str>,
    quota: Option<Quota>,
) -> Frame {
    let forgotten: usize = request.forgotten_topics_data.iter().map(|topic| 1 + topic.partitions.len()).sum();
    let member = match enter_fetch(call, &request, client_id, forgotten).await {
        Ok(member) => member,
        Err(KafkaError { code: error_code, message: error_message }) => {
            call.count_error(error_code);
            // Clients fetch again at once.
            call.client.pause(BUDGET_PAUSE).await;
            return call.frame(&Response { error_code, error_message, ..Response::default() });
        }
    };
    let quota = quota.map(|quota| quota.with_share(Protocol::Kafka));
    let owed_ms = quota.as_ref().map_or(0, |quota| quota.charge(0, call.kafka.host.now_ms()));
    call.client.throttle.asked_ms.set(throttle::pause(call.client, Limit::ConsumerQuota, owed_ms));
    let is_last = request.share_session_epoch == CLOSING_EPOCH;
    let only_settles = is_last || owed_ms > 0 || call.client.is_leaving.get();
    let allowed_bytes = quota.as_ref().map_or(u64::MAX, Quota::response_bytes_max);
    let wanted = Wanted {
        records: if only_settles { 0 } else { request.max_records.max(0) as u32 },
        bytes: allowed_bytes.min(request.max_bytes.clamp(0, RESPONSE_BYTES_MAX) as u64) as usize,
        wait_ms: if request.min_bytes <= 0 { 0 } else { request.max_wait_ms.clamp(0, WAIT_MAX_MS) as u64 },
    };
    let mut exchange = Exchange::new(call, &member, wanted).await;
    exchange.settle(&request.topics, request.is_renew_ack).await;
    if is_last {
        member.close(call.kafka).await;
    } else if forgotten > 0 {
        let forgotten = pacing::sliced(forgotten, || forgotten_keys(&request.forgotten_topics_data)).await;
        Box::pin(member.leave(call.kafka, &forgotten)).await;
    }
    exchange.wait_for_records().await;
    let (frame, bytes) = response::of_fetch(call, lock_ms(&member), exchange.into_outcomes()).await;
    call.kafka.counters.borrow_mut().fetched_bytes += bytes as u64;
    if let Some(quota) = quota {
        quota.charge(bytes as u64, call.kafka.host.now_ms());
    }
    frame
}

pub(super) async fn serve_acknowledge(
    call: Call<'_, impl Host>,
    request: share_acknowledge::Request<'_>,
) -> share_acknowledge::Response<'static> {
    let member = match enter_acknowledge(call, &request).await {
        Ok(member) => member,
        Err(KafkaError { code: error_code, message: error_message }) => {
            call.count_error(error_code);
            return share_acknowledge::Response { error_code, error_message, ..Default::default() };
        }
    };
    let mut exchange = Exchange::new(call, &member, Wanted::default()).await;
    exchange.settle(&request.topics, request.is_renew_ack).await;
    if request.share_session_epoch == CLOSING_EPOCH {
        member.close(call.kafka).await;
    }
    response::of_acknowledge(call, lock_ms(&member), exchange.into_outcomes()).await
}

/// Opens or advances the session of a fetch, which forgets this many partitions.
async fn enter_fetch(
    call: Call<'_, impl Host>,
    request: &Request<'_>,
    client_id: Option<&str>,
    forgotten: usize,
) -> Result<Arc<Member>, KafkaError> {
    let &Request { share_session_epoch: epoch, ref topics, ref forgotten_topics_data, .. } = request;
    let (group, lease) = identify(call, request.group_id, request.member_id).await?;
    let member = if epoch == OPENING_EPOCH {
        call.check_share_group(&group.name).await?;
        let configs = call.share_configs(&group.name).await.map_err(|refusal| call.refused(refusal))?;
        let holder = with_user(call, |user| Holder::new("kafka", Some(call.client.address), user, client_id));
        Member::new(group, lease, holder, configs, call.kafka.host.now_ms())
    } else {
        find_member(call, lease).await?
    };
    let named = forgotten + topics.iter().map(|topic| 1 + topic.partitions.len()).sum::<usize>();
    if epoch != CLOSING_EPOCH {
        member.advance(call.kafka, named, |session| session.after(epoch, topics, forgotten_topics_data)).await?;
    }
    // Clients take an invalid request to have used its epoch.
    pacing::sliced(named, || check_fetch(request)).await?;
    if epoch == OPENING_EPOCH {
        call.client.share_sessions.add(call.kafka, &member)?;
    }
    Ok(member)
}

async fn enter_acknowledge(
    call: Call<'_, impl Host>,
    request: &share_acknowledge::Request<'_>,
) -> Result<Arc<Member>, KafkaError> {
    let ((_, lease), epoch) = (identify(call, request.group_id, request.member_id).await?, request.share_session_epoch);
    if epoch == OPENING_EPOCH {
        return Err(KafkaError::new(ErrorCode::INVALID_SHARE_SESSION_EPOCH, "Only a fetch opens a share session"));
    }
    let member = find_member(call, lease).await?;
    if epoch != CLOSING_EPOCH {
        member.advance(call.kafka, 0, |session| session.after(epoch, &[], &[])).await?;
    }
    Ok(member)
}

/// The group of a request, if the client may use it, and the lease of its member.
async fn identify(
    call: Call<'_, impl Host>,
    group_id: Option<&str>,
    member_id: Option<&str>,
) -> Result<(GroupId, LeaseId), KafkaError> {
    let invalid = |fault: &str| KafkaError::new(ErrorCode::INVALID_REQUEST, fault);
    let Some(name) = group_id else {
        call.checklist().waive();
        return Err(invalid("The group id is missing"));
    };
    let group = call.group(name).await?;
    let member_id = member_id.filter(|id| (1..=MEMBER_ID_CHARS_MAX).contains(&id.chars().count()));
    let member_id =
        member_id.ok_or_else(|| invalid(&format!("A member id has 1 to {MEMBER_ID_CHARS_MAX} characters")))?;
    let lease = with_user(call, |user| lease_of(group.tenant, user.unwrap_or_default(), &group.name, member_id));
    Ok((group, lease))
}

fn with_user<T>(call: Call<'_, impl Host>, read: impl FnOnce(Option<&str>) -> T) -> T {
    match &call.client.authority() {
        Authority::Users(principal) => read(principal.identity().subject.as_deref()),
        _ => read(call.client.sasl.borrow().subject()),
    }
}

/// The member of an open session. It keeps old configs if storage does not give it new ones.
async fn find_member(call: Call<'_, impl Host>, lease: LeaseId) -> Result<Arc<Member>, KafkaError> {
    let member = call.kafka.shared().share_sessions.find(lease).ok_or(ErrorCode::SHARE_SESSION_NOT_FOUND)?;
    call.require(Resource::Group(&member.group.name))?;
    let (configs, read_ms) = **member.configs.load();
    if call.kafka.host.now_ms() >= read_ms + CONFIGS_AGE_MAX_MS {
        let configs = call.share_configs(&member.group.name).await.unwrap_or(configs);
        member.configs.store(Arc::new((configs, call.kafka.host.now_ms())));
    }
    Ok(member)
}

fn lock_ms(member: &Member) -> i32 {
    member.configs.load().0.lock_ms.cast_signed()
}
