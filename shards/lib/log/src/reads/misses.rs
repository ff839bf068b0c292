//! Counts the messages that retention or a seek keeps from their first delivery, in queues with a target.

use queen_model::{
    groups::ChangedGroup,
    jumps::{Jump, Jumps},
    row::QueueRow,
};

use crate::{Core, Feature, meter::tick};

impl<F: Feature> Core<F> {
    /// Counts the jumps of a job as missed. The cache must not have its outcome yet. `seek` is that, unless messages were removed.
    pub(crate) fn measure_jumps(&mut self, jumps: Option<Box<Jumps>>, seek: Option<&ChangedGroup>) {
        let Some(Jumps { queue, mut list }) = jumps.map(|jumps| *jumps) else { return };
        for jump in &mut list {
            tick();
            jump.from = jump.from.max(self.known_delivered(&queue, jump));
        }
        let missed = list.iter().map(|jump| jump.to.saturating_sub(jump.from)).sum();
        self.reports.meters().dropped(&queue, missed, self.mono_us);
        if let Some(changed) = seek {
            self.reports.replays_mut().note_seek(changed, &list);
        }
    }

    /// The end of the deliveries that the store knows nothing of.
    fn known_delivered(&mut self, queue: &QueueRow, jump: &Jump) -> u64 {
        let partition = self.cache.partition_by_id(jump.partition);
        let fetched_until = partition.map(|partition| self.cache[partition].fetched_until);
        let Some(name) = &jump.group else {
            if !queue.options.is_topic() && !self.reports.meters().is_read_by_offset(queue) {
                return partition.map_or(0, |partition| self.cache[partition].popped_until);
            }
            // Readers without a group leave no trace but at their own broker.
            let is_known = self.config.refresh_intervals_us.is_none() || self.reports.meters().is_never_read(queue);
            return fetched_until.filter(|_| is_known).unwrap_or(jump.to);
        };
        let replayed = self.reports.replays_mut().end(queue.id, name, jump.partition).map(|(offset, _)| offset);
        let popped = partition.and_then(|partition| {
            let group = self.cache.queue_of(partition).groups.get(name)?;
            Some(self.groups[*group].cursors.get(&partition)?.delivered_until)
        });
        replayed.max(popped).max(fetched_until.filter(|_| jump.has_members)).unwrap_or(0)
    }
}
