//! DescribeClientQuotas and AlterClientQuotas: the byte rates of the users and client ids in the client's tenant.

use std::collections::BTreeMap;

use queen_auth::{Edit, Flow, Principal, QuotaEntity, QuotaName, Rates, TenantTable};
use queen_kafka::KafkaError;
use queen_runtime as rt;
use queen_wire::kafka::{
    ErrorCode, Float,
    alter_client_quotas::{self as alter, Op},
    describe_client_quotas::{self as describe, Component, EntityPart, Entry, Value},
};

use super::{
    Call, Frame, Host, pacing,
    users::{NO_USERS, error_of, invalid},
};

/// The types of an entity's parts. Apache Kafka limits the connections of an IP address; here none has a quota.
const USER: &str = "user";
const CLIENT_ID: &str = "client-id";
const IP: &str = "ip";

const PRODUCER_RATE: &str = "producer_byte_rate";
const CONSUMER_RATE: &str = "consumer_byte_rate";

/// Apache Kafka's other quotas. None can be set, but tools such as Strimzi remove each one that they do not set.
const UNSUPPORTED: [&str; 2] = ["request_percentage", "controller_mutation_rate"];

/// How a filter matches a part: by its name, as the default, or as any that is there.
const EXACT: i8 = 0;
const DEFAULT: i8 = 1;
const PRESENT: i8 = 2;

/// The highest rate. Up to here, the protocol's floating-point numbers have every integer.
const RATE_MAX: f64 = (1_u64 << 53) as f64;

pub(super) async fn serve_describe(call: Call<'_, impl Host>, request: describe::Request<'_>) -> Frame {
    list(call, &request).await.unwrap_or_else(|KafkaError { code, message }| {
        call.frame(&describe::Response { error_code: code, error_message: message, ..Default::default() })
    })
}

async fn list(call: Call<'_, impl Host>, filter: &describe::Request<'_>) -> Result<Frame, KafkaError> {
    let table = call.administrator(NO_USERS).await?.users().table();
    check_filter(&filter.components)?;
    let (mut quotas, mut text_bytes) = (Vec::new(), 0);
    for (entity, rates) in table.tenant(call.tenant).into_iter().flat_map(TenantTable::quotas) {
        if selects(filter, entity) {
            text_bytes += parts(entity).flat_map(|part| part.entity_name).map(|name| name.len()).sum::<usize>();
            quotas.push((entity, rates));
        }
        pacing::next_part().await;
    }
    let _memory = call.reserve_list(2 * quotas.len(), text_bytes)?;
    let entries = pacing::collect(quotas.into_iter().map(|(entity, rates)| entry(entity, rates))).await;
    let response = describe::Response { entries: Some(entries), ..Default::default() };
    let frame = call.respond(&response).await;
    rt::drop_all(response.entries.into_iter().flatten()).await;
    Ok(frame)
}

fn check_filter(components: &[Component<'_>]) -> Result<(), KafkaError> {
    for (place, Component { entity_type, match_type, match_name }) in components.iter().enumerate() {
        if ![USER, CLIENT_ID, IP].contains(entity_type) {
            return Err(KafkaError { code: ErrorCode::UNSUPPORTED_VERSION, ..unknown_type(entity_type) });
        }
        if components[..place].iter().any(|other| other.entity_type == *entity_type) {
            return Err(invalid(format_args!("The filter has the entity type {entity_type} twice")));
        }
        if !matches!((*match_type, match_name), (EXACT, Some(_)) | (DEFAULT | PRESENT, None)) {
            return Err(invalid("The match type is 0 with a name, or 1 or 2 without one"));
        }
    }
    Ok(())
}

fn unknown_type(entity_type: &str) -> KafkaError {
    invalid(format_args!("A quota is for a {USER}, a {CLIENT_ID} or both, but not for {entity_type:?}"))
}

fn selects(filter: &describe::Request<'_>, entity: &QuotaEntity) -> bool {
    let has = |component: &Component<'_>| {
        parts(entity).any(|part| {
            part.entity_type == component.entity_type
                && (component.match_type == PRESENT || part.entity_name.as_deref() == component.match_name)
        })
    };
    filter.components.iter().all(has) && (!filter.strict || parts(entity).count() == filter.components.len())
}

fn parts(entity: &QuotaEntity) -> impl Iterator<Item = EntityPart<'_>> {
    [(USER, &entity.user), (CLIENT_ID, &entity.client_id)].into_iter().filter_map(|(entity_type, name)| {
        let entity_name = match name {
            QuotaName::Absent => return None,
            QuotaName::Default => None,
            QuotaName::Named(name) => Some(name.as_str().into()),
        };
        Some(EntityPart { entity_type: entity_type.into(), entity_name })
    })
}

fn entry<'t>(entity: &'t QuotaEntity, rates: &Rates) -> Entry<'t> {
    let values = [(PRODUCER_RATE, rates.produce), (CONSUMER_RATE, rates.consume)]
        .into_iter()
        .filter_map(|(key, rate)| Some(Value { key: key.into(), value: Float(rate? as f64) }));
    Entry { entity: parts(entity).collect(), values: values.collect() }
}

pub(super) async fn serve_alter<'a>(call: Call<'_, impl Host>, request: alter::Request<'a>) -> alter::Response<'a> {
    let errors = match call.editor(request.entries.len(), NO_USERS).await {
        Ok(principal) => change(call, &principal, &request).await,
        Err(error) => pacing::collect(request.entries.iter().map(|_| error.clone())).await,
    };
    let entries = request.entries.into_iter().zip(errors).map(|(entry, KafkaError { code, message })| {
        alter::ResponseEntry { error_code: code, error_message: message, entity: entry.entity }
    });
    alter::Response { throttle_time_ms: 0, entries: pacing::collect(entries).await }
}

/// Returns the outcome of each entry.
async fn change(call: Call<'_, impl Host>, by: &Principal, request: &alter::Request<'_>) -> Vec<KafkaError> {
    let (mut entities, mut uses) = (Vec::new(), BTreeMap::<_, usize>::new());
    for entry in &request.entries {
        let entity = entity_of(&entry.entity);
        entity.iter().for_each(|entity| *uses.entry(entity.clone()).or_default() += 1);
        entities.push(entity);
        pacing::next_part().await;
    }
    let checked = request.entries.iter().zip(entities).map(|(entry, entity)| match entity? {
        entity if uses[&entity] > 1 => Err(invalid("A request can name each entity once")),
        entity => edits_of(&entity, &entry.ops),
    });
    let checked = pacing::collect(checked).await;
    let edits = pacing::collect(checked.iter().flatten().flatten().cloned()).await;
    let outcomes = if request.validate_only {
        let (table, tenant, by_operator) = (by.users().table(), call.tenant, by.is_operator());
        let plan = rt::sliced(edits.len(), || table.plan(tenant, by_operator, &edits)).await;
        plan.outcomes.into_iter().map(|outcome| outcome.map_err(error_of)).collect()
    } else {
        call.edit(by, edits.into_iter().map(Ok).collect()).await
    };
    let (mut outcomes, mut errors) = (outcomes.into_iter(), Vec::with_capacity(checked.len()));
    for (entry, edits) in request.entries.iter().zip(checked) {
        let outcome = edits
            .and_then(|edits| outcomes.by_ref().take(edits.len()).map(|it| it.map(drop)).fold(Ok(()), Result::and));
        let error = outcome.err().unwrap_or_default();
        if !request.validate_only {
            call.audit_paced(&summary(entry), error.code).await;
        }
        errors.push(error);
    }
    errors
}

fn entity_of(parts: &[EntityPart<'_>]) -> Result<QuotaEntity, KafkaError> {
    let mut entity = QuotaEntity::default();
    for EntityPart { entity_type, entity_name } in parts {
        let part = match &**entity_type {
            USER => &mut entity.user,
            CLIENT_ID => &mut entity.client_id,
            other => return Err(unknown_type(other)),
        };
        if *part != QuotaName::Absent {
            return Err(invalid(format_args!("The entity has the type {entity_type} twice")));
        }
        *part = entity_name.as_deref().map_or(QuotaName::Default, |name| QuotaName::Named(name.to_owned()));
    }
    if parts.is_empty() { Err(invalid("A quota needs a user or a client id")) } else { Ok(entity) }
}

fn edits_of(entity: &QuotaEntity, ops: &[Op<'_>]) -> Result<Vec<Edit>, KafkaError> {
    let edit = |(place, &Op { key, value: Float(rate), remove }): (usize, &Op<'_>)| {
        let flow = match key {
            PRODUCER_RATE => Some(Flow::Produce),
            CONSUMER_RATE => Some(Flow::Consume),
            _ if remove && UNSUPPORTED.contains(&key) => None,
            _ => return Err(invalid(format_args!("A quota has {PRODUCER_RATE} and {CONSUMER_RATE}, but no {key:?}"))),
        };
        if ops[..place].iter().any(|other| other.key == key) {
            return Err(invalid(format_args!("The entry has {key} twice")));
        }
        let is_valid = (1.0..=RATE_MAX).contains(&rate) && rate.fract() == 0.0;
        if !remove && !is_valid {
            return Err(invalid(format_args!("{key} has to be a whole number from 1 to 2^53, not {rate:?}")));
        }
        Ok(flow.map(|flow| Edit::SetRate(entity.clone(), flow, (!remove).then_some(rate as u64))))
    };
    ops.iter().enumerate().map(edit).filter_map(Result::transpose).collect()
}

/// What the audit log says of an entry, as in `producer_byte_rate=1000 user="ann"`. Only an invalid one is cut short.
fn summary(entry: &alter::RequestEntry<'_>) -> String {
    let ops = entry.ops.iter().take(2 + UNSUPPORTED.len()).map(|op| match op.remove {
        true => format!("{}=none", op.key),
        false => format!("{}={}", op.key, op.value.0),
    });
    let parts = entry.entity.iter().take(2).map(|part| match &part.entity_name {
        Some(name) => format!("{}={name:?}", part.entity_type),
        None => format!("{}=default", part.entity_type),
    });
    Vec::from_iter(ops.chain(parts)).join(" ")
}
