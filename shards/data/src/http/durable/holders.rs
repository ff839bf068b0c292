//! Lists the leases of a queue with their holders, and releases one. The store has the leases, and each broker knows the holders
//! of those that it has granted.

use std::{rc::Rc, sync::Arc};

use queen_auth::{Operation, Resource};
use queen_contracts::{
    queries::reads::ListLeases,
    store::{StoreAnswer, StoreAsk},
};
use queen_coop as coop;
use queen_ids::TenantId;
use queen_model::{
    id::Uuid,
    leases::{Holder, LeaseFilter, LeaseHandle, LeaseKey, LeasePage, LeasedPartition, LiveLease, Revocation, Revoked},
    request::{Answer, Request},
};
use queen_runtime as rt;
use queen_wire::{
    durable::{LetterChoice, parse_release},
    json::write::{Value, member},
    name,
    target::Query,
};
use serde::{Deserialize, Serialize};

use super::{failed, paging};
use crate::{
    http::{
        handler::{ApiError, Call, Code, Edge, HandlerResult, Reply, append_array},
        members::{MemberReport, Question, append_missing},
    },
    shard::protocol::payload_of,
};

/// The partitions that one read covers, and the reads of one list.
const PAGE_PARTITIONS: u32 = 1000;
const LIST_PAGES_MAX: usize = 100;

/// A listed lease weighs as much as this many items.
const LEASE_ITEMS: usize = 8;

/// Asks a member who has taken the leases with these ids.
#[derive(Serialize, Deserialize)]
pub(crate) struct WhoHolds(Vec<[u8; 16]>);

/// The holder of each, if the member knows it.
type Holders = Vec<Option<Holder>>;

impl Question for WhoHolds {
    const KIND: &str = "holders";
    type Report = Holders;

    async fn answer(self, edge: &Rc<Edge>, _: TenantId) -> Result<Holders, ApiError> {
        let leases = self.0.into_iter().map(Uuid);
        let asked = edge.store.ask(StoreAsk::Holders(leases.clone().collect()))?;
        let mut holders = Vec::new();
        for (lease, of_pop) in leases.zip(payload_of!(StoreAnswer::Holders, asked.await.answer)) {
            holders.push(of_pop.or_else(|| edge.kafka.as_ref()?.share_holder(lease)).map(Arc::unwrap_or_clone));
            coop::spend(1);
            rt::yield_if_spent().await;
        }
        Ok(holders)
    }
}

impl Edge {
    /// GET resources/queues/:queue/leases
    pub(crate) fn list_leases(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let (tenant, queue) = (call.tenant, call.durable_queue(Operation::Describe)?);
        let (group, partition) = (name_in_query(call, "group")?, name_in_query(call, "partition")?);
        call.guard.check_group(Operation::Describe, group.as_deref())?;
        let limit = paging::limit(&Query::new(call.request.query), 100, 1000)? as usize;
        let after = call.parameter("after")?.map_or(Some(0), |text| text.parse::<i64>().ok()?.try_into().ok());
        let after = after.ok_or_else(|| ApiError::bad_request("`after` must be the `next` of an earlier answer"))?;
        let clearance = call.guard.clearance();
        let filter = Arc::new(LeaseFilter { tenant, queue, group, partition, handle: None, clearance, limit });
        let edge = Rc::clone(self);
        Ok(call.respond_with_items(limit * LEASE_ITEMS, async move {
            let page = edge.find_leases(&filter, after, LIST_PAGES_MAX).await?;
            let ids: Vec<_> = page.leases.keys().map(|key| key.id.0).collect();
            let reports = if ids.is_empty() { Vec::new() } else { edge.ask_members(tenant, WhoHolds(ids)).await };
            Ok(Reply::list(page.leases.len() * LEASE_ITEMS, |body| append_list(body, &filter.queue, &page, &reports))
                .await)
        }))
    }

    /// POST consumer-groups/:group/queues/:queue/leases/:id/release
    pub(crate) fn release_lease(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let (group, queue) =
            (call.segment(0, "group", name::check_partition)?, call.segment(1, "queue", name::check_queue)?);
        call.guard.check(Operation::Read, Resource::Group(&group))?;
        call.guard.check(Operation::Read, Resource::Topic(&queue))?;
        let handle = LeaseHandle::parse(&call.segment(2, "id", |_, _| Ok(()))?).ok_or_else(|| {
            ApiError::bad_request("The lease must be named by its `id` in the list of leases, not by a pop's `leaseId`")
        })?;
        let choice = parse_release(call.request.body, call).map_err(ApiError::bad_request)?;
        let (edge, tenant) = (Rc::clone(self), call.tenant);
        let filter = Arc::new(LeaseFilter {
            tenant,
            queue,
            group: Some(Arc::clone(&group)),
            handle: Some(handle),
            limit: 1,
            ..LeaseFilter::default()
        });
        Ok(call.respond_with(async move {
            let found = edge.find_leases(&filter, 0, usize::MAX).await?.leases.pop_first();
            let (revoked, dead_in) = match found {
                Some((lease, live)) => edge.revoke(tenant, lease, &live, choice.as_ref()).await?,
                None => Default::default(),
            };
            Ok(Reply::object(200, |body| {
                member(body, "success").boolean(true);
                member(body, "consumerGroup").text(&group);
                member(body, "queueName").text(&filter.queue);
                member(body, "released").boolean(revoked.partitions > 0);
                member(body, "partitions").number(revoked.partitions);
                member(body, "messages").number(revoked.messages);
                if choice.is_some() {
                    member(body, "deadLetter").or_null(dead_in.zip(revoked.dead_offset), append_dead_letter);
                }
            }))
        }))
    }

    /// Ends a lease, unless it no longer has the chosen message. Returns what was done, and the name of the chosen partition.
    async fn revoke(
        &self,
        tenant: TenantId,
        lease: LeaseKey,
        live: &LiveLease,
        choice: Option<&LetterChoice>,
    ) -> Result<(Revoked, Option<Arc<str>>), ApiError> {
        let chosen = choice.and_then(|choice| chosen_partition(live, choice));
        if choice.is_some() && chosen.is_none() {
            return Ok(Default::default());
        }
        let partitions = live.partitions.iter().map(|partition| partition.id).collect();
        let (group, letter_in) = (Arc::clone(&live.group), chosen.map(|partition| partition.id));
        let answer = self.ask_log(Request::Revoke(Revocation { tenant, group, lease, partitions, letter_in })).await?;
        Ok((payload_of!(Answer::Revoked, answer), chosen.map(|partition| Arc::clone(&partition.name))))
    }

    /// The oldest leases in the partitions behind a number. Viewers of the same queue share the reads.
    async fn find_leases(
        &self,
        filter: &Arc<LeaseFilter>,
        after: u64,
        pages_max: usize,
    ) -> Result<LeasePage, ApiError> {
        let mut all = LeasePage { next: Some(after), ..LeasePage::default() };
        for _ in 0..pages_max {
            let Some(after) = all.next else { break };
            let read = ListLeases { filter: Arc::clone(filter), after, limit: PAGE_PARTITIONS };
            let output = self.shard().read_list(read.into()).await.map_err(failed)?;
            let page = output.get::<ListLeases>().as_ref().ok_or_else(|| {
                ApiError::new(Code::QueueNotFound, "Queue not found. Only durable queues list and release their leases")
            })?;
            for (key, lease) in &page.leases {
                all.add(*key, lease, filter);
                coop::spend(1);
                rt::yield_if_spent().await;
            }
            (all.more, all.next, all.now_us) = (all.more || page.more, page.next, page.now_us);
        }
        Ok(all)
    }
}

fn chosen_partition<'l>(lease: &'l LiveLease, choice: &LetterChoice) -> Option<&'l LeasedPartition> {
    let is_named = |partition: &LeasedPartition| choice.partition.as_ref().is_none_or(|name| **name == *partition.name);
    let first = lease.partitions.iter().find(|partition| partition.messages > 0 && is_named(partition))?;
    choice.first_offset.is_none_or(|offset| offset == first.offsets.start).then_some(first)
}

fn append_dead_letter(value: Value<'_>, (partition, offset): (Arc<str>, u64)) {
    value.object(|body| {
        member(body, "partition").text(&partition);
        member(body, "offset").number(offset);
    });
}

fn name_in_query(call: &Call<'_>, parameter: &'static str) -> Result<Option<Arc<str>>, ApiError> {
    let Some(text) = call.parameter(parameter)? else { return Ok(None) };
    name::check_partition(parameter, &text).map_err(ApiError::bad_request)?;
    Ok(Some(text.into()))
}

fn append_list(body: &mut Vec<u8>, queue: &str, page: &LeasePage, reports: &[MemberReport<Holders>]) {
    member(body, "queue").text(queue);
    append_array(body, "leases", page.leases.iter().enumerate(), |body, (at, (key, lease))| {
        append_lease(body, *key, lease, page.now_us);
        let known = reports.iter().find_map(|of| Some((&*of.id, of.report.as_ref().ok()?.get(at)?.as_ref()?)));
        member(body, "holder").or_null(known, append_holder);
    });
    member(body, "more").boolean(page.more);
    member(body, "next").or_null(page.next, Value::number);
    append_missing(body, reports);
}

fn append_lease(body: &mut Vec<u8>, key: LeaseKey, lease: &LiveLease, now_us: i64) {
    member(body, "id").plain(key.handle().to_string());
    member(body, "group").text(&lease.group);
    member(body, "takenAt").time_with_ms(key.taken_us);
    member(body, "ageMs").signed((now_us - key.taken_us).max(0) / 1000);
    member(body, "expiresAt").time_with_ms(lease.until_us);
    member(body, "expiresInMs").signed((lease.until_us - now_us).max(0) / 1000);
    member(body, "messages").number(lease.messages);
    member(body, "partitionCount").number(lease.partition_count);
    append_array(body, "partitions", &lease.partitions, |body, partition| {
        let offsets = Some(&partition.offsets).filter(|offsets| !offsets.is_empty());
        member(body, "partition").text(&partition.name);
        member(body, "firstOffset").or_null(offsets.map(|offsets| offsets.start), Value::number);
        member(body, "lastOffset").or_null(offsets.map(|offsets| offsets.end - 1), Value::number);
        member(body, "messages").number(partition.messages);
    });
}

fn append_holder(value: Value<'_>, (broker, holder): (&str, &Holder)) {
    value.object(|body| {
        member(body, "broker").text(broker);
        member(body, "protocol").text(&holder.protocol);
        for (name, text) in [("address", &holder.address), ("user", &holder.user), ("client", &holder.client)] {
            member(body, name).or_null(text.as_deref(), Value::text);
        }
    });
}
