//! A broker's copy of the list of keys, and what follows from it for the broker's own keys.

use std::{collections::BTreeMap, sync::Arc};

use hashbrown::{HashMap, HashSet};
use queen_ids::TenantId;
use queen_model::{
    encryption::{EncryptionStatus, KeyId, KeyRing, KeyTable, KeyUse, MissingKey, QueueKeyRow, Seal},
    id::QueueId,
};

const LOG_TARGET: &str = "queen_store::encryption::ledger";

/// The copy.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    keys: KeyRing,
    is_known: bool,
    queues: HashMap<QueueId, Vec<QueueKeyRow>>,
    written: Vec<Seal>,
    /// The queues that need a key which this broker lacks.
    locked: HashMap<QueueId, MissingKey>,
    /// The same by name.
    locked_names: HashMap<(TenantId, Arc<str>), MissingKey>,
    /// The listed queues that this broker has written to with its seal.
    used: HashSet<QueueId>,
}

/// What a new copy of the whole list has brought.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct News {
    /// A queue has begun to ask for encryption.
    pub(crate) has_switched_queues: bool,
    /// Queues that this broker has written to, and for which its seal is no longer listed. Unless they were deleted, one
    /// of its commits may have been under way while the others took it for stopped.
    pub(crate) unlisted: Vec<QueueId>,
}

impl Ledger {
    pub(crate) fn new(keys: KeyRing) -> Self {
        Self { keys, ..Self::default() }
    }

    /// Takes the whole list.
    pub(crate) fn replace(&mut self, table: KeyTable) -> News {
        let is_new = |row: &QueueKeyRow| self.queues.get(&row.queue).is_none_or(|known| !known.contains(row));
        let has_switched_queues = table.rows.iter().any(|row| row.seal.is_none() && is_new(row));
        let locked_before = std::mem::take(&mut self.locked);
        self.queues.clear();
        self.locked_names.clear();
        self.add(table.rows, &locked_before);
        (self.written, self.is_known) = (table.written, true);
        let (used, unlisted): (Vec<_>, _) = self.used.iter().copied().partition(|&queue| self.is_listed(queue));
        self.used = used.into_iter().collect();
        News { has_switched_queues, unlisted }
    }

    /// Takes all rows of some queues, which this broker is about to write to.
    pub(crate) fn update(&mut self, queues: &[QueueId], rows: Vec<QueueKeyRow>) {
        for queue in queues {
            self.queues.remove(queue);
        }
        self.add(rows, &HashMap::new());
        queues.iter().for_each(|&queue| self.note_use(queue));
    }

    fn add(&mut self, rows: Vec<QueueKeyRow>, reported: &HashMap<QueueId, MissingKey>) {
        let mut has_reported = false;
        for row in rows {
            if let Some(missing) = row.seal.filter(|&key| !self.keys.has(key)).map(MissingKey) {
                // One line is enough for all the queues that a forgotten key locks.
                if !reported.contains_key(&row.queue) && !std::mem::replace(&mut has_reported, true) {
                    tracing::error!(
                        target: LOG_TARGET,
                        tenant = %row.tenant, queue = &*row.name, "pushes and reads are refused: {missing}"
                    );
                }
                self.locked.insert(row.queue, missing);
                self.locked_names.insert((row.tenant, Arc::clone(&row.name)), missing);
            }
            self.queues.entry(row.queue).or_default().push(row);
        }
    }

    /// Whether this broker's seal is listed for a queue.
    pub(crate) fn is_listed(&self, queue: QueueId) -> bool {
        self.queues.get(&queue).is_some_and(|rows| rows.iter().any(|row| row.seal == self.keys.present()))
    }

    /// Notes that this broker writes to a queue with its seal.
    pub(crate) fn note_use(&mut self, queue: QueueId) {
        if self.is_listed(queue) {
            self.used.insert(queue);
        }
    }

    /// Whether this broker has written to a listed queue.
    pub(crate) fn is_used(&self) -> bool {
        !self.used.is_empty()
    }

    /// Whether any queue needs a key that this broker lacks.
    pub(crate) fn has_locked(&self) -> bool {
        !self.locked.is_empty()
    }

    /// The key that this broker lacks for a queue.
    pub(crate) fn missing(&self, queue: QueueId) -> Option<MissingKey> {
        self.locked.get(&queue).copied()
    }

    /// The same by name.
    pub(crate) fn missing_by_name(&self, tenant: TenantId, name: &Arc<str>) -> Option<MissingKey> {
        self.locked_names.get(&(tenant, Arc::clone(name))).copied()
    }

    /// Notes that a name may be that of a new queue from now on.
    pub(crate) fn forget_name(&mut self, tenant: TenantId, name: &Arc<str>) {
        self.locked_names.remove(&(tenant, Arc::clone(name)));
    }

    /// Whether a queue with this name is listed.
    pub(crate) fn lists(&self, tenant: TenantId, name: &str) -> bool {
        self.queues.values().flatten().any(|row| row.tenant == tenant && &*row.name == name)
    }

    /// `spooled` are the keys that this broker's spool needs.
    pub(crate) fn status(&self, spooled: &[KeyId]) -> EncryptionStatus {
        let present = self.keys.present();
        let written: Vec<_> = self.written.iter().copied().flatten().chain(present).collect();
        let mut counts: BTreeMap<KeyId, u64> = written.iter().chain(spooled).map(|&key| (key, 0)).collect();
        let mut queues_with_plaintext = 0;
        for row in self.queues.values().flatten() {
            *row.seal.map_or(&mut queues_with_plaintext, |key| counts.entry(key).or_default()) += 1;
        }
        let key_use = |(id, queues)| KeyUse {
            id,
            queues,
            is_written: written.contains(&id),
            is_spooled: spooled.contains(&id),
            is_missing: !self.keys.has(id),
        };
        EncryptionStatus {
            present,
            previous: self.keys.ids().skip(1).collect(),
            is_known: self.is_known,
            in_use: counts.into_iter().map(key_use).collect(),
            queues_with_plaintext,
        }
    }
}

#[cfg(test)]
mod tests {
    use queen_model::{encryption::Key, id::Uuid};

    use super::*;

    const QUEUE: QueueId = Uuid([1; 16]);

    fn ledger() -> (Ledger, Seal) {
        let keys = KeyRing::new(Key::new(&[1; 32]), [], || [0; 16]);
        (Ledger::new(keys.clone()), keys.present())
    }

    fn table(seals: &[(Seal, i64)]) -> KeyTable {
        let row = |&(seal, since_us): &(Seal, i64)| QueueKeyRow {
            queue: QUEUE,
            tenant: TenantId::DEFAULT,
            name: "q".into(),
            seal,
            since_us,
        };
        KeyTable { rows: seals.iter().map(row).collect(), ..KeyTable::default() }
    }

    #[test]
    fn a_seal_that_was_written_with_and_has_left_the_list_is_reported_once() {
        let (mut ledger, own) = ledger();
        ledger.update(&[QUEUE], table(&[(own, 1)]).rows);
        assert_eq!(ledger.replace(table(&[(own, 1)])), News::default());
        assert_eq!(ledger.replace(table(&[])).unlisted, [QUEUE]);
        assert_eq!(ledger.replace(table(&[])), News::default());
    }

    #[test]
    fn a_queue_that_is_switched_on_again_is_news_again() {
        let (mut ledger, _) = ledger();
        let news = [1, 1, 2].map(|since_us| ledger.replace(table(&[(None, since_us)])).has_switched_queues);
        assert_eq!((news, ledger.status(&[]).queues_with_plaintext), ([true, false, true], 1));
    }

    #[test]
    fn a_queue_is_locked_while_it_lists_a_key_that_the_broker_lacks() {
        let ((mut ledger, own), other) = (ledger(), KeyId::of(7));
        ledger.replace(table(&[(other, 1), (own, 1)]));
        assert_eq!(ledger.missing(QUEUE), other.map(MissingKey));
        let in_use: Vec<_> = ledger.status(&[]).in_use.iter().map(|key| (key.is_missing, key.is_written)).collect();
        assert_eq!(in_use, [(true, false), (false, true)]);
        ledger.replace(table(&[(own, 1)]));
        assert!(!ledger.has_locked() && ledger.missing_by_name(TenantId::DEFAULT, &"q".into()).is_none());
    }
}
