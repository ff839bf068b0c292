//! Where the records of a batch are checked: on the shard if that is quick, else on the shard's helper thread.
//!
//! A connection checks one batch at a time. That keeps its order, and the helper's queue has at most one batch of each.
//!
//! Small batches stay on the shard, because the hop to another thread costs as much as checking one.

use std::{
    cell::Cell,
    time::{Duration, Instant},
};

use bytes::Bytes;
use queen_kafka::{
    config::BatchRules,
    validate::{BatchError, CheckedRecords, check_header, check_records, check_records_quickly, repack, settle_time},
};
use queen_model::kafka::batch::{RecordBatch, checksum_units};
use queen_runtime as rt;

use super::{Call, Host};
use crate::{
    kafka::{client::Wait, unix_ms},
    slow::Cause,
};

/// Checks the batches of a connection.
#[derive(Default)]
pub(super) struct Checker {
    /// Whether much came out of the last batch. Then a quick check of the next one would probably be in vain.
    was_large: Cell<bool>,
}

impl Checker {
    /// Checks a batch, and returns the bytes to store.
    pub(super) async fn check(
        &self,
        call: Call<'_, impl Host>,
        bytes: Bytes,
        has_transactional_id: bool,
        rules: BatchRules,
    ) -> Result<Bytes, BatchError> {
        let version = call.version;
        let header = || check_header(&bytes, version, has_transactional_id, rules);
        let (batch, now_ms) = (rt::sliced(checksum_units(bytes.len()), header).await?, unix_ms());
        let (quick, quick_time) =
            timed(|| if self.was_large.get() { None } else { check_records_quickly(batch, rules, now_ms) });
        let settle = move |bytes: Bytes, checked: CheckedRecords| {
            let batch = RecordBatch::first(&bytes).expect("just checked");
            (settle_time(batch, checked.time_max_ms, rules, now_ms).map_or(bytes, Bytes::from), checked)
        };
        let (settled, offloaded_time) = match quick {
            Some(checked) => (checked.map(|checked| settle(bytes, checked)), Duration::ZERO),
            None => {
                let check = move || {
                    let batch = RecordBatch::first(&bytes).expect("just checked");
                    let checked = check_records(batch, rules, now_ms)?;
                    Ok(settle(repack(batch, checked)?.map_or(bytes, Bytes::from), checked))
                };
                call.client.waiting(Wait::For(Cause::Work), rt::offload(|| timed(check))).await
            }
        };
        call.kafka.counters.borrow_mut().check_time += quick_time + offloaded_time;
        let (bytes, checked) = settled?;
        self.was_large.set(checked.are_large());
        Ok(bytes)
    }
}

fn timed<T>(work: impl FnOnce() -> T) -> (T, Duration) {
    let started = Instant::now();
    (work(), started.elapsed())
}
