//! Checks what a transaction's keys, timers and state add to the bytes that its tenant stores.

use queen_model::{bundle::KeyChange, quota::StoredBytes, timer::TimerChange, transaction::Rollback};

use super::{TransactionOp, Writes};

impl TransactionOp {
    /// Notes by how much these writes make its keys, timers and state grow. Writes that do not are never refused.
    pub(super) fn check_growth(&mut self, writes: &Writes) -> Result<(), Rollback> {
        let Some(left) = self.request.storage_left else { return Ok(()) };
        let mut growth = StoredBytes::default();
        for write in &writes.keys.writes {
            match &write.change {
                KeyChange::Put { value, .. } => growth += StoredBytes::of_key(&write.name, value.len()),
                KeyChange::Delete => {}
                KeyChange::Keep | KeyChange::Prolong { .. } => continue,
            }
            if let Some(before) = self.rows.as_ref().and_then(|rows| rows.get(&write.name)?.as_ref()) {
                growth -= StoredBytes::of_key(&write.name, before.value.len());
            }
        }
        for write in &writes.timers.writes {
            if let TimerChange::Schedule { bytes, .. } = write.change {
                growth.counted += bytes.cast_signed();
            }
        }
        // Each timer that was read is replaced or cancelled.
        growth.counted -=
            self.timers.iter().flat_map(|held| &held.rows).map(|row| row.bytes.cast_signed()).sum::<i64>();
        growth.counted += self.request.cycle().map_or(0, |cycle| cycle.growth_bytes);
        let is_reserved = growth.reserved > left.reserved.max(0);
        if is_reserved || growth.counted > left.counted.max(0) {
            return Err(Rollback::StorageQuota { is_reserved });
        }
        self.results.growth = growth;
        Ok(())
    }
}
