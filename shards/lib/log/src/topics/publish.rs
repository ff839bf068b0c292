//! Fills the views of topics as long as they fit into memory, keeps them up to date, and wakes their watches.

use std::{mem, sync::Arc};

use queen_model::{
    kafka::request::{Head, TopicWait, index_of},
    row::{PartitionRow, QueueRow},
};

use super::{HEAD_BYTES, TopicOp, Topics, is_ranked};
use crate::{
    Core, Feature, OpKey, Operations, QueueSlot,
    groups::PAGE_ROWS,
    rows::{Cache, Partition},
};

impl Topics {
    /// Tells the watches if a queue's row has changed.
    pub(crate) fn publish_row<F>(&mut self, queue: QueueSlot, row: &QueueRow, ops: &mut Operations<F>) {
        let Some(view) = self.views.get_mut(&queue).filter(|view| view.row != *row) else { return };
        if is_ranked(row) != is_ranked(&view.row) {
            return self.forget(queue, ops);
        }
        self.changes += 1;
        view.version += 1;
        (view.row, view.metadata_version) = (row.clone(), view.version);
        self.wake_watches(queue, ops, |_| true);
    }

    /// Tells the watches if a partition is new, or its watermarks or epochs have changed.
    pub(crate) fn publish_head<F>(&mut self, row: &Partition, ops: &mut Operations<F>) {
        let Some(view) = self.views.get_mut(&row.queue) else { return };
        let index = match &mut view.ranks {
            None => index_of(&row.name),
            Some(ranks) if row.number > ranks.last_number() && ranks.room() > 0 => {
                ranks.unranked = ranks.unranked.max(row.number);
                view.next_page = Some(ranks.last_number());
                return self.wake_watches(row.queue, ops, |_| true);
            }
            Some(ranks) => {
                ranks.partitions.binary_search_by_key(&row.number, |(number, _)| *number).ok().map(|rank| rank as u32)
            }
        };
        let Some(index) = index else { return };
        let head = Head { index, id: row.id, watermarks: row.watermarks(), epochs: row.epochs.clone() };
        if view.versions.get(&index).is_some_and(|version| view.heads[version] == head) {
            return;
        }
        self.changes += 1;
        view.version += 1;
        view.digests.toggle(&head);
        view.heads.insert(view.version, head);
        let before = view.versions.insert(index, view.version);
        match before {
            Some(version) => view.digests.toggle(&view.heads.remove(&version).expect("each version has a head")),
            None => {
                view.metadata_version = view.version;
                view.bytes += HEAD_BYTES + row.name.len();
                self.bytes += HEAD_BYTES + row.name.len();
            }
        }
        self.wake_watches(row.queue, ops, |wait| before.is_none() || wait == TopicWait::Watermarks);
    }

    fn wake_watches<F>(&mut self, queue: QueueSlot, ops: &mut Operations<F>, is_concerned: impl Fn(TopicWait) -> bool) {
        while let Some(view) = self.views.get_mut(&queue)
            && let Some(at) = view.watches.iter().position(|(_, wait)| is_concerned(*wait))
        {
            let (key, _) = view.watches.swap_remove(at);
            ops.make_ready(key);
        }
    }

    /// Drops the view of a queue. Its watches look for the queue again.
    pub(crate) fn forget<F>(&mut self, queue: QueueSlot, ops: &mut Operations<F>) {
        self.wake_watches(queue, ops, |_| true);
        self.bytes -= self.views.remove(&queue).map_or(0, |view| view.bytes);
    }

    /// Drops all views, because something that another broker has done may have been missed.
    pub(crate) fn forget_all<F>(&mut self, ops: &mut Operations<F>) {
        self.bytes = 0;
        for (key, _) in mem::take(&mut self.views).into_values().flat_map(|view| view.watches) {
            ops.make_ready(key);
        }
    }

    /// Removes the traces of a watch that has been answered.
    pub(crate) fn end_watch(&mut self, key: OpKey, op: &TopicOp, cache: &Cache) {
        let queue = cache.queue(op.request.tenant, &op.request.name);
        if let Some(view) = queue.and_then(|queue| self.views.get_mut(&queue)) {
            view.watches.retain(|(watch, _)| *watch != key);
        }
    }
}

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
