//! Fills the view of a topic from the pages of its partitions, as long as all views fit into memory.

use std::{mem, sync::Arc};

use queen_model::row::PartitionRow;

use crate::{Core, Feature, QueueSlot, groups::PAGE_ROWS};

impl<F: Feature> Core<F> {
    /// Drops views that nobody uses while all take too much. Returns whether they fit.
    pub(crate) fn make_room_for_view(&mut self, growing: QueueSlot) -> bool {
        let bytes_max = self.room.view_bytes_max();
        if self.topics.bytes > bytes_max {
            let others = self.topics.views.keys().copied().filter(|&queue| queue != growing);
            let idle = others.filter(|&queue| !self.topics.is_watched(queue) && !self.is_queue_held(queue));
            idle.collect::<Vec<_>>().into_iter().for_each(|queue| self.topics.forget(queue, &mut self.ops));
        }
        self.topics.bytes <= bytes_max
    }

    /// Notes that the page of a queue's partitions after this number has been read.
    pub(crate) fn topic_page_read(&mut self, queue: QueueSlot, after: u64, rows: &[PartitionRow]) {
        let Some(view) = self.topics.views.get_mut(&queue).filter(|view| view.next_page == Some(after)) else { return };
        view.next_page = rows.get(PAGE_ROWS as usize - 1).map(|last| last.number);
        if view.next_page.is_none() {
            self.cache[queue].note_all_read();
        }
        let Some(ranks) = &mut view.ranks else { return };
        ranks.partitions.extend(rows.iter().take(ranks.room()).map(|row| (row.number, Arc::clone(&row.name))));
        // The page may have been read before the newest partition was created.
        let has_more = mem::take(&mut ranks.unranked) > ranks.last_number() || view.next_page.is_some();
        view.next_page = (has_more && ranks.room() > 0).then(|| ranks.last_number());
        for row in rows {
            let partition = self.cache.partition_by_id(row.id).expect("the page was just cached");
            self.topics.publish_head(&self.cache[partition], &mut self.ops);
        }
    }
}
