//! The payloads in the log's work and in its outcomes: seals those that the log has marked, and opens what was read.
//!
//! The log gets either plain payloads or a failure that names the missing key. It never sees a gap.

use queen_model::{
    bundle::Bundle,
    encryption::{KeyRing, MissingKey, OpenError, Purpose, is_sealed},
    id::QueueId,
    letter::LetterRow,
    row::{DeadLetter, SegmentRow},
    store::{Append, Batch, Work},
    stream::StateWrite,
    timer::{TimerChange, TimerRow, TimerWrite},
};

const LOG_TARGET: &str = "queen_store::encryption::payloads";

/// The writes of a commit.
pub struct Writes<'a> {
    batch: Option<&'a mut Batch>,
    bundles: &'a mut [Bundle],
}

impl<'a> Writes<'a> {
    /// Those of a batch.
    pub fn of_batch(batch: &'a mut Batch) -> Self {
        Self { batch: Some(batch), bundles: &mut [] }
    }

    /// Those of some bundles.
    pub fn of_bundles(bundles: &'a mut [Bundle]) -> Self {
        Self { batch: None, bundles }
    }

    /// Other work than commits has none.
    pub fn of(work: &'a mut Work) -> Self {
        match work {
            Work::Commit(batch) => Self::of_batch(batch),
            Work::Bundles(bundles) => Self::of_bundles(bundles),
            _ => Self::of_bundles(&mut []),
        }
    }

    fn appends(&mut self) -> impl Iterator<Item = &mut Append> {
        let own = self.batch.iter_mut().flat_map(|batch| &mut batch.appends);
        own.chain(self.bundles.iter_mut().flat_map(|bundle| &mut bundle.appends))
    }

    fn letters(&mut self) -> impl Iterator<Item = &mut DeadLetter> {
        let own = self.batch.iter_mut().flat_map(|batch| &mut batch.dead);
        own.chain(self.bundles.iter_mut().flat_map(|bundle| &mut bundle.dead)).map(|(_, letter)| letter)
    }

    fn timers(&mut self) -> impl Iterator<Item = &mut TimerWrite> {
        self.bundles.iter_mut().flat_map(|bundle| &mut bundle.timers)
    }

    fn states(&mut self) -> impl Iterator<Item = &mut StateWrite> {
        self.bundles.iter_mut().flat_map(|bundle| &mut bundle.states)
    }

    /// Whether any payload is marked.
    pub fn has_marks(&mut self) -> bool {
        self.appends().any(|append| append.data.wants_encryption())
            || self.letters().any(|letter| letter.encrypted_in.is_some())
            || self.states().any(|state| state.encrypted_in.is_some())
            || self.timers().any(|timer| match &timer.change {
                TimerChange::Schedule { message, encrypted_in: Some(_), .. } => !is_sealed(&message.payload),
                _ => false,
            })
    }

    /// Seals what is marked and not sealed yet. Without a key, everything stays as it is.
    pub fn seal(&mut self, keys: &KeyRing) {
        let Some(key) = keys.present() else { return };
        for append in self.appends().filter(|append| append.data.wants_encryption()) {
            keys.seal_body(key, append.partition, append.base, &mut append.data);
        }
        for letter in self.letters() {
            if letter.encrypted_in.take().is_some() && !letter.record.is_empty() {
                keys.seal(Purpose::Letter(letter.id), &mut letter.record);
            }
        }
        self.states().for_each(|state| state.seal(keys));
        for TimerWrite { tenant, name, change, .. } in self.timers() {
            // The mark stays, because the commit checks that its queue exists.
            if let TimerChange::Schedule { message, encrypted_in: Some(_), .. } = change
                && !is_sealed(&message.payload)
            {
                let mut payload = message.payload.to_vec();
                keys.seal(Purpose::Timer { tenant: *tenant, queue: &name.queue, key: &name.key }, &mut payload);
                message.payload = payload.into();
            }
        }
    }

    /// Removes all marks.
    pub fn leave_plain(&mut self) {
        for append in self.appends() {
            append.data = std::mem::take(&mut append.data).encrypted_if(false);
        }
        self.letters().for_each(|letter| letter.encrypted_in = None);
        self.states().for_each(|state| state.encrypted_in = None);
        for timer in self.timers() {
            if let TimerChange::Schedule { encrypted_in, .. } = &mut timer.change {
                *encrypted_in = None;
            }
        }
    }
}

/// Calls `each` with the queue of every payload that some work writes, and whether that is marked. Of dead letters,
/// timers and state, only the marked ones name their queues.
pub fn for_each_queue(work: &Work, mut each: impl FnMut(QueueId, bool)) {
    let mut visit = |appends: &[Append], dead: &[(usize, DeadLetter)], timers: &[TimerWrite]| {
        appends.iter().for_each(|append| each(append.queue, append.data.wants_encryption()));
        dead.iter().filter_map(|(_, letter)| letter.encrypted_in).for_each(|queue| each(queue, true));
        for timer in timers {
            if let TimerChange::Schedule { encrypted_in: Some(queue), .. } = timer.change {
                each(queue, true);
            }
        }
    };
    match work {
        Work::Commit(batch) => visit(&batch.appends, &batch.dead, &[]),
        Work::Bundles(bundles) => {
            bundles.iter().for_each(|bundle| visit(&bundle.appends, &bundle.dead, &bundle.timers));
            let states = bundles.iter().flat_map(|bundle| &bundle.states);
            states.filter_map(|state| state.encrypted_in).for_each(|queue| each(queue, true));
        }
        _ => {}
    }
}

/// Whether [`open_letters`] has anything to do.
pub fn has_sealed_letters(rows: &[LetterRow]) -> bool {
    rows.iter().any(|row| is_sealed(&row.letter.record))
}

/// Opens the bodies of segments. A damaged one stays sealed, which the log reports.
pub fn open_rows(keys: &KeyRing, rows: &mut [SegmentRow]) -> Result<(), MissingKey> {
    rows.iter_mut().try_for_each(|row| keys.open_row(row).map(drop))
}

/// Opens the records of dead letters. `queue` is theirs, if they are to tell that they were encrypted.
pub fn open_letters(keys: &KeyRing, rows: &mut [LetterRow], queue: Option<QueueId>) -> Result<(), MissingKey> {
    for LetterRow { letter, .. } in rows {
        match keys.open(Purpose::Letter(letter.id), &mut letter.record) {
            Ok(key) => letter.encrypted_in = key.and(queue),
            Err(OpenError::Missing(missing)) => return Err(missing),
            // Like any record that cannot be decoded, it is listed without a payload, and is not put back.
            Err(damaged @ OpenError::Damaged) => {
                tracing::error!(target: LOG_TARGET, id = %letter.id, "a dead letter cannot be read: {damaged}");
                letter.record.clear();
            }
        }
    }
    Ok(())
}

/// Opens the payloads of timers. One that cannot be opened says why, so that the others can fire.
pub fn open_timers(keys: &KeyRing, rows: &mut [TimerRow]) {
    for row in rows.iter_mut().filter(|row| is_sealed(&row.message.payload)) {
        let mut payload = row.message.payload.to_vec();
        match keys.open(Purpose::Timer { tenant: row.tenant, queue: &row.name.queue, key: &row.name.key }, &mut payload)
        {
            Ok(_) => row.message.payload = payload.into(),
            Err(error) => row.unreadable = Some(error.to_string().into()),
        }
    }
}
