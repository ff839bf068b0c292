//! Passes calls straight to one pop. They are checked, counted and encoded like any others, but the queue does not keep them.

use queen_ids::TenantId;

use super::{Engine, pop::Scope, push::Source};
use crate::{
    Millis,
    delivery::{Delivery, Sink},
    partition::PushTime,
    payload::Request,
    types::{Pop, QUEUE_MODE, WaiterId},
};

/// A call that has waited outside the engine.
#[derive(Clone, Copy)]
pub struct PassedCall<'c> {
    /// Its message.
    pub payload: &'c [u8],
    /// Its inbox and its terms.
    pub request: Request<'c>,
    /// For how long it has waited.
    pub waited_us: u64,
}

impl Engine {
    /// Whether a queue lets calls [pass](Self::pass_calls): it has no window buffer and no consumer group.
    pub fn lets_calls_pass(&self, tenant: TenantId, queue: &str) -> bool {
        self.find(tenant, queue).is_none_or(|queue| {
            let mut groups = self.queues[queue].group_slots().map(|group| self.queues[queue].group(group).name());
            self.limits(queue).window.is_none() && groups.all(|name| name == QUEUE_MODE)
        })
    }

    /// Delivers the first calls to a pop with autoAck and without a group, ahead of the parked pops. Returns how many. There are none
    /// if the partition has older messages, or if a limit is in the way. The delivery has no claim: the caller keeps the calls
    /// until they have arrived.
    pub fn pass_calls<'c, S: Sink>(
        &mut self,
        now_ms: Millis,
        (pop, waiter): (&Pop<'_>, WaiterId),
        partition: &str,
        calls: impl Iterator<Item = PassedCall<'c>>,
        sink: &mut S,
    ) -> usize {
        debug_assert!(pop.auto_ack && pop.group.is_none());
        if !self.lets_calls_pass(pop.tenant, pop.queue) {
            return 0;
        }
        let Ok((queue, group)) = self.admit_pop(now_ms, pop) else { return 0 };
        let mut place = self.find_partition(queue, partition);
        let has_older = place.is_some_and(|place| self.queues[queue].contents().partition(place).available(group) > 0);
        let bytes_max = self.config.answer_max_bytes.min(pop.bytes_max.map_or(u64::MAX, |bytes| bytes.get().into()));
        let (mut passed, mut bytes) = (0, 0);
        for PassedCall { payload, request, waited_us } in
            calls.take(if has_older { 0 } else { pop.batch.max(1) as usize })
        {
            let (payloads, payload_bytes) = ([payload].into_iter(), payload.len() as u64);
            bytes += payload_bytes;
            if passed > 0 && bytes > bytes_max
                || !self
                    .plan(pop.tenant, Some(queue), place, payloads.clone(), Some(request.0))
                    .is_ok_and(|plan| !plan.trims)
            {
                break;
            }
            self.totals.pushed += 1;
            self.meter_push(queue, 1, payload_bytes, 0);
            let place = *place.get_or_insert_with(|| self.create_partition(queue, partition));
            let source = Source::Passed(request, PushTime::at(self.now_us.saturating_sub(waited_us)));
            self.append(queue, place, 1, payload_bytes, payloads, source);
            passed += 1;
        }
        if let Some(place) = place.filter(|_| passed > 0) {
            self.refresh(queue, place);
            let claim =
                self.take(queue, group, Scope::One(place), passed, None, true).expect("they were just appended");
            let (record, entries, now_us) = (&self.queues[queue], &self.entries[..], self.now_us);
            debug_assert_eq!(entries.len(), passed as usize);
            let contents = record.contents.as_deref();
            sink.deliver(waiter, Delivery { queue: record.name(), contents, entries, now_us, claim: &mut None });
            self.settle(claim);
        }
        self.mark_used(queue);
        passed as usize
    }
}
