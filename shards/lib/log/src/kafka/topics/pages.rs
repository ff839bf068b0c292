//! Fills the view of a topic from the pages of its partitions, as long as all views fit into memory.

use std::{mem, sync::Arc};

use queen_model::{
    row::PartitionRow,
    store::{Load, StoreFailure},
};

use crate::{Log, groups::scan::PAGE_ROWS, ops::operations::Wait, rows::table::QueueSlot};

const NO_ROOM: &str = "the partitions of the topics in use do not fit into memory; raise QUEEN_LOG_CACHE_BYTES";

impl<T: Copy> Log<T> {
    pub(crate) fn view_page_read(&mut self, load: &Load, rows: &[PartitionRow]) {
        let &Load::Partitions { queue: id, after, .. } = load else { unreachable!("asked for partitions") };
        let Some(queue) = self.cache.queue_by_id(id) else { return };
        if !rows.is_empty() && !self.make_room_for_view(queue) {
            self.fail_all(&Wait::Load(load.clone()), &StoreFailure::Refused(NO_ROOM.into()));
            return self.forget_topic(queue);
        }
        for row in rows {
            self.put_partition(row, queue);
        }
        self.topic_page_read(queue, after, rows);
    }

    /// Drops views that nobody uses while all take too much. Returns whether they fit.
    fn make_room_for_view(&mut self, growing: QueueSlot) -> bool {
        let bytes_max = self.room.view_bytes_max();
        if self.topics.bytes > bytes_max {
            let others = self.topics.views.keys().copied().filter(|&queue| queue != growing);
            let idle = others.filter(|&queue| !self.topics.is_watched(queue) && !self.is_queue_held(queue));
            idle.collect::<Vec<_>>().into_iter().for_each(|queue| self.forget_topic(queue));
        }
        self.topics.bytes <= bytes_max
    }

    /// Notes that the page of a queue's partitions after this number has been read.
    fn topic_page_read(&mut self, queue: QueueSlot, after: u64, rows: &[PartitionRow]) {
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
            self.publish_head(self.cache.partition_by_id(row.id).expect("the page was just cached"));
        }
    }
}
