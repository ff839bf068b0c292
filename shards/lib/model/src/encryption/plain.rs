//! Remembers where this broker has written payloads without encryption, until the database was asked about those queues.
//!
//! Another broker may have turned the option on, and finished its pass over the queue, before this one learns of it. Then the
//! plaintext is listed again, and so it is counted and gets another pass.

use std::{collections::HashSet, fmt::Debug, hash::Hash, sync::Arc};

use queen_ids::TenantId;

use crate::{
    id::{PartitionId, QueueId},
    row::DeadLetter,
    store::{Append, Work},
    timer::{TimerChange, TimerWrite},
};

/// The limit of each set. They are emptied every few seconds, and no broker writes to so many in that time.
const ENTRIES_MAX: usize = 100_000;

/// Queues that have got plaintext, as far as each kind of write names them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PlainWrites {
    /// Those of messages.
    pub queues: HashSet<QueueId>,
    /// The partitions of dead letters, and of the state of streams.
    pub partitions: HashSet<PartitionId>,
    /// Those of timers and of spooled pushes.
    pub names: HashSet<(TenantId, Arc<str>)>,
}

impl PlainWrites {
    /// Whether nothing is noted.
    pub fn is_empty(&self) -> bool {
        self.queues.is_empty() && self.partitions.is_empty() && self.names.is_empty()
    }

    /// Notes the payloads of a commit that are not marked.
    pub fn note(&mut self, work: &Work) {
        match work {
            Work::Commit(batch) => self.note_writes(&batch.appends, &batch.dead, &[]),
            Work::Bundles(bundles) => {
                for bundle in bundles {
                    self.note_writes(&bundle.appends, &bundle.dead, &bundle.timers);
                    let states = bundle.states.iter().filter(|state| state.encrypted_in.is_none());
                    add(&mut self.partitions, states.map(|state| state.owner.partition));
                }
            }
            _ => {}
        }
    }

    fn note_writes(&mut self, appends: &[Append], dead: &[(usize, DeadLetter)], timers: &[TimerWrite]) {
        let of_queues = appends.chunk_by(|one, next| one.queue == next.queue).map(|appends| &appends[0]);
        add(&mut self.queues, of_queues.filter(|append| !append.data.wants_encryption()).map(|append| append.queue));
        let letters = dead.iter().filter(|(_, letter)| letter.encrypted_in.is_none());
        add(&mut self.partitions, letters.map(|(_, letter)| letter.partition));
        let is_plain = |timer: &&TimerWrite| matches!(timer.change, TimerChange::Schedule { encrypted_in: None, .. });
        self.note_names(timers.iter().filter(is_plain).map(|timer| (timer.tenant, Arc::clone(&timer.name.queue))));
    }

    /// Notes queues by their tenants and names.
    pub fn note_names(&mut self, names: impl IntoIterator<Item = (TenantId, Arc<str>)>) {
        add(&mut self.names, names);
    }

    /// Adds what `other` has noted.
    pub fn merge(&mut self, other: Self) {
        add(&mut self.queues, other.queues);
        add(&mut self.partitions, other.partitions);
        add(&mut self.names, other.names);
    }
}

fn add<T: Eq + Hash>(set: &mut HashSet<T>, entries: impl IntoIterator<Item = T>) {
    for entry in entries {
        if set.len() < ENTRIES_MAX {
            set.insert(entry);
        }
    }
}
