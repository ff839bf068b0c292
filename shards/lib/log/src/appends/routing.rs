//! Applies a queue's [routing](Routing) to pushes and timers, and reports those that Kafka's consumers do not get.

use std::{mem, sync::Arc};

use queen_ids::TenantId;
use queen_model::{
    id::QueueId,
    kafka::routing::Routing,
    options::QueueOptions,
    request::{PushPart, PushPartResult},
    timer::{TimerOp, TimerResult},
};

use crate::{Core, Feature, OpKey, PartitionSlot, QueueSlot, Resolution, meter::HashSet};

/// A queue is reported once within this time, and at most [`QUEUES_MAX`] are.
const INTERVAL_US: u64 = 3600 * 1_000_000;
const QUEUES_MAX: usize = 1000;

/// A tenant, a queue and a partition.
pub(crate) type HiddenPush = (TenantId, Arc<str>, Arc<str>);

/// The pushes to hidden partitions that were reported lately.
#[derive(Debug, Default)]
pub(crate) struct HiddenPushes {
    queues: HashSet<QueueId>,
    until_us: u64,
    untaken: Vec<HiddenPush>,
}

impl HiddenPushes {
    fn add(&mut self, queue: QueueId, mono_us: u64, place: impl FnOnce() -> HiddenPush) {
        if mono_us >= self.until_us {
            self.queues.clear();
            self.until_us = mono_us + INTERVAL_US;
        }
        if self.queues.len() < QUEUES_MAX && self.queues.insert(queue) {
            self.untaken.push(place());
        }
    }

    pub(crate) fn take(&mut self) -> Vec<HiddenPush> {
        mem::take(&mut self.untaken)
    }
}

impl<F: Feature> Core<F> {
    /// Finds the partition that gets the pushes for a name. With `make`, creates it if it does not exist.
    pub(crate) fn resolve_pushed(
        &mut self,
        key: OpKey,
        queue: QueueSlot,
        name: &Arc<str>,
        make: bool,
    ) -> Resolution<PartitionSlot> {
        let row = &self.cache[queue].row;
        let routing = Routing::of(&row.options.topic, name);
        if routing != Routing::AsNamed {
            self.ops[key].is_routed = true;
        }
        match routing {
            Routing::Hashed(index) => return self.resolve_partition(key, queue, &index.to_string().into(), make),
            Routing::Hidden => {
                let place = || (row.tenant, Arc::clone(&row.name), Arc::clone(name));
                self.reports.hidden_pushes().add(row.id, self.mono_us, place);
            }
            Routing::AsNamed => {}
        }
        self.resolve_partition(key, queue, name, make)
    }

    /// Tells the results of a request's parts where these have gone.
    pub(crate) fn add_routing(&self, key: OpKey, tenant: TenantId, parts: &[PushPart], results: &mut [PushPartResult]) {
        if !self.ops[key].is_routed {
            return;
        }
        for (part, result) in parts.iter().zip(results) {
            if let Some(queue) = self.cache.queue(tenant, &part.queue) {
                result.routing = Routing::of(&self.cache[queue].row.options.topic, &part.partition);
            }
        }
    }

    /// Tells the results of schedules whether Kafka's consumers will miss their messages, and reports those at once.
    pub(crate) fn add_timer_routing(&mut self, tenant: TenantId, ops: &[TimerOp], results: &mut [TimerResult]) {
        for (op, result) in ops.iter().zip(results) {
            if let (TimerOp::Schedule { name, message, .. }, TimerResult::Scheduled { is_hidden, .. }) = (op, result)
                && let Some(row) = self.cache.queue(tenant, &name.queue).map(|queue| &self.cache[queue].row)
                && Routing::of(&row.options.topic, &message.partition) == Routing::Hidden
            {
                *is_hidden = true;
                let place = || (tenant, Arc::clone(&row.name), Arc::clone(&message.partition));
                self.reports.hidden_pushes().add(row.id, self.mono_us, place);
            }
        }
    }

    /// Finds the partition that a part of a push goes to, and creates what is missing. It is only absent if the part
    /// demands a queue that is gone, or may not create it.
    pub(crate) fn resolve_part(&mut self, key: OpKey, tenant: TenantId, part: &PushPart) -> Resolution<PartitionSlot> {
        let queue = match part.queue_id {
            Some(id) => self.resolve_queue_with_id(key, tenant, &part.queue, id),
            None if part.must_exist => self.resolve_queue(key, tenant, &part.queue, false),
            None if part.was_encrypted => self.resolve_or_create_encrypted(key, tenant, &part.queue),
            None => self.resolve_queue(key, tenant, &part.queue, true),
        };
        match queue {
            Resolution::Found(queue) => self.resolve_pushed(key, queue, &part.partition, true),
            Resolution::Pending => Resolution::Pending,
            Resolution::Absent => Resolution::Absent,
        }
    }

    /// Finds a queue by name. If it does not exist, it is created with encryption.
    pub(crate) fn resolve_or_create_encrypted(
        &mut self,
        key: OpKey,
        tenant: TenantId,
        name: &Arc<str>,
    ) -> Resolution<QueueSlot> {
        match self.resolve_queue(key, tenant, name, false) {
            Resolution::Absent => {
                self.create_queue(
                    key,
                    tenant,
                    name,
                    QueueOptions { encryption_enabled: true, ..QueueOptions::implicit() },
                );
                Resolution::Pending
            }
            found => found,
        }
    }
}
