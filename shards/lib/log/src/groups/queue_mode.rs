//! Tells the store which queues are popped without a group, because metrics and retention only count queue mode there.
//! No pop waits for it.

use std::mem;

use queen_model::{
    id::QueueId,
    row::QUEUE_MODE,
    store::{Admin, Work},
};

use crate::{Core, Feature, GroupSlot, Job};

impl<F: Feature> Core<F> {
    /// Notes the groups of a pop, once for each.
    pub(crate) fn note_queue_mode(&mut self, groups: &[GroupSlot]) {
        let mut queues = Vec::new();
        for &group in groups {
            let group = &mut self.groups[group];
            if !mem::replace(&mut group.is_noted, true) && &*group.name == QUEUE_MODE {
                queues.push(self.cache[group.queue].row.id);
            }
        }
        if !queues.is_empty() {
            self.start(Job::NoteQueueMode(queues.clone()), Work::Admin(Admin::NoteQueueMode(queues)));
        }
    }

    /// Lets the next pop of these queues try again.
    pub(crate) fn queue_mode_not_noted(&mut self, queues: &[QueueId]) {
        for queue in queues.iter().filter_map(|id| self.cache.queue_by_id(*id)) {
            if let Some(&group) = self.cache[queue].groups.get(QUEUE_MODE) {
                self.groups[group].is_noted = false;
            }
        }
    }
}
