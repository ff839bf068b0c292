//! What Kafka's transactions add to a segment that is being built: markers, and the [`Visibility`] behind it.

use queen_model::{
    kafka::{
        batch::{self, NO_TIME},
        buffer::BatchBytes,
        participation::{Marker, Transaction},
        producers::Producers,
        transactions::{AbortedRange, Decision, Visibility},
    },
    segment::Format,
};

use crate::{
    Core, Feature, PartitionSlot,
    writes::{AppendPlan, Route},
};

/// The transactions in a segment.
#[derive(Debug)]
pub(crate) struct SegmentTransactions {
    /// As it is behind the batches so far. It is complete once the segment is [sealed](AppendPlan::seal_visibility).
    pub(crate) visibility: Visibility,
    pub(crate) aborted: Vec<AbortedRange>,
    pub(crate) markers: u64,
    /// Whether it has a transactional batch or a marker.
    pub(crate) any: bool,
}

impl SegmentTransactions {
    /// Those of an empty segment behind this visibility.
    pub(crate) fn after(visibility: Visibility) -> Self {
        Self { visibility, aborted: Vec::new(), markers: 0, any: false }
    }
}

impl AppendPlan {
    /// Adds the batch of a marker.
    pub(crate) fn add_marker(
        &mut self,
        bytes: &mut BatchBytes,
        marker: Marker,
        producers: &mut Producers,
        time_s: u64,
    ) {
        let offset = self.next();
        self.bytes.push_batch(bytes);
        self.batched += 1;
        // A search by time must not find it.
        self.time_max_ms = self.time_max_ms.max(Some(NO_TIME));
        let SegmentTransactions { visibility, aborted, markers, any } = &mut self.transactions;
        (*markers, *any) = (*markers + 1, true);
        let Some(records) = producers.end(marker, offset, time_s) else { return };
        match marker.decision {
            Decision::Commit => visibility.data_end = visibility.data_end.max(records.end),
            Decision::Abort => {
                let (producer_id, stable) = (marker.producer.id, producers.first_open().unwrap_or(offset + 1));
                aborted.push(AbortedRange { producer_id, first: records.start, last: offset, stable });
                visibility.aborted_end = offset + 1;
            }
        }
    }

    /// Completes the visibility, once nothing joins the segment any more.
    pub(crate) fn seal_visibility(&mut self, first_open: Option<u64>, log_start: u64) {
        let next = self.next();
        let visibility = &mut self.transactions.visibility;
        visibility.stable = first_open.unwrap_or(next);
        if self.format == Format::Records {
            visibility.data_end = next;
        }
        if visibility.aborted_end <= log_start {
            visibility.aborted_end = 0;
        }
    }

    /// The visibility to store, unless neither it nor the segment has a trace of a transaction.
    pub(crate) fn visibility(&self) -> Option<Visibility> {
        let SegmentTransactions { visibility, any, .. } = self.transactions;
        (any || visibility != Visibility::of_plain(self.next())).then_some(visibility)
    }
}

impl<F: Feature> Core<F> {
    /// Appends a marker that aborts a producer's open transaction, if nobody else will end that. The partition's
    /// producers must be read. Nothing waits for the marker: if the store skips it, the transaction may have been ended
    /// after all.
    pub(crate) fn abort_abandoned(
        &mut self,
        key: PartitionSlot,
        route: Route,
        producer_id: u64,
        is_abandoned: impl FnOnce(Transaction) -> bool,
    ) {
        let producers = self.cache[key].producers.known();
        let Some(marker) = producers.and_then(|known| known.abort_if(producer_id, is_abandoned)) else { return };
        let (now_us, time_s) = (self.now_us(), self.now_s());
        let bytes = batch::marker(marker.producer, marker.decision, now_us / 1000);
        self.begin_append(key, Format::Batches, route);
        self.commits.extend_append(key, |append| {
            append.planned_us = now_us;
            append.add_marker(&mut bytes.into(), marker, self.cache[key].producers.for_append(), time_s);
        });
    }
}
