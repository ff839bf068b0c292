//! What the spool's two threads share: the list of its files, and its figures.
//!
//! The store role never takes this lock. Each change is sent to it while the lock is held, so it gets them in order.

use std::{
    collections::VecDeque,
    ops::Range,
    sync::{Condvar, Mutex, MutexGuard},
    time::Duration,
};

use futures_channel::mpsc::UnboundedSender;
use queen_contracts::spool::{SpoolOutcome, SpoolStatus};
use queen_ids::TenantId;

use super::{Event, Progress, Shares, format::FileName};

/// How often an idle spool looks whether an operator has removed the files that were set aside.
const RECOUNT_INTERVAL: Duration = Duration::from_secs(1);

/// A file, as far as it is synced.
#[derive(Debug)]
pub(super) struct SpoolFile {
    name: FileName,
    bytes: u64,
    messages: u64,
    drained_bytes: u64,
    drained_messages: u64,
    pub(super) shares: Shares,
}

impl SpoolFile {
    pub(super) fn new(name: FileName) -> Self {
        Self { name, bytes: 0, messages: 0, drained_bytes: 0, drained_messages: 0, shares: Shares::default() }
    }

    pub(super) fn grow(&mut self, bytes: u64, messages: u64) {
        self.bytes += bytes;
        self.messages += messages;
    }

    fn rest(&self) -> Range<u64> {
        self.drained_bytes..self.bytes
    }
}

/// What the drain has to do next.
pub(super) enum Task {
    /// Store this part of the oldest file.
    Drain(FileName, Range<u64>),
    /// Remove this file, which has left the list.
    Remove(FileName),
    /// Count the files that are set aside.
    Recount,
}

/// Where the writer's next records go.
pub(super) struct Tail {
    /// The newest file and its size.
    pub(super) file: Option<(FileName, u64)>,
    /// The database that a new file is for.
    pub(super) store: u64,
    /// How many more bytes the limit allows.
    pub(super) room_bytes: u64,
}

pub(super) struct Backlog {
    state: Mutex<State>,
    changed: Condvar,
    events: UnboundedSender<Event>,
}

struct State {
    /// The oldest first.
    files: VecDeque<SpoolFile>,
    /// Whether the newest file may be about to grow.
    is_writing: bool,
    /// What was written since the drain has last asked.
    arrived_bytes: u64,
    is_stopped: bool,
    /// As in a [`FileName`].
    store: u64,
    /// Lacks what follows from `files`.
    status: SpoolStatus,
}

impl State {
    fn progress(&self) -> Progress {
        let (mut status, mut pending_bytes) = (self.status, 0);
        status.bytes = status.failed_bytes;
        for file in &self.files {
            status.bytes += file.bytes;
            pending_bytes += file.bytes - file.drained_bytes;
            // Damage may have taken the count of a record with it.
            status.pending_messages += if file.rest().is_empty() { 0 } else { file.messages - file.drained_messages };
        }
        Progress { status, pending_bytes }
    }
}

impl Backlog {
    pub(super) fn new(files: Vec<SpoolFile>, bytes_max: u64, events: UnboundedSender<Event>) -> Self {
        let status = SpoolStatus { bytes_max, ..SpoolStatus::default() };
        let state =
            State { files: files.into(), is_writing: false, arrived_bytes: 0, is_stopped: false, store: 0, status };
        Self { state: Mutex::new(state), changed: Condvar::new(), events }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("a panic ends the process")
    }

    /// Sends something to the role, unless that has stopped.
    pub(super) fn send(&self, event: Event) {
        let _stopped = self.events.unbounded_send(event);
    }

    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.lock();
        let result = change(&mut state);
        self.send(Event::Changed(state.progress()));
        result
    }

    pub(super) fn progress(&self) -> Progress {
        self.lock().progress()
    }

    /// Changes the figures.
    pub(super) fn note(&self, change: impl FnOnce(&mut SpoolStatus)) {
        self.change(|state| change(&mut state.status));
    }

    /// The bytes of a tenant's records in all files.
    pub(super) fn bytes_of(&self, tenant: TenantId) -> u64 {
        self.lock().files.iter().map(|file| file.shares.bytes_of(tenant)).sum()
    }

    pub(super) fn take_arrived_bytes(&self) -> u64 {
        std::mem::take(&mut self.lock().arrived_bytes)
    }

    /// The number of the newest file.
    pub(super) fn last_number(&self) -> u64 {
        self.lock().files.back().map_or(0, |file| file.name.number)
    }

    /// Keeps the newest file in the list until [`end_write`](Self::end_write).
    pub(super) fn begin_write(&self) -> Tail {
        let mut state = self.lock();
        state.is_writing = true;
        let SpoolStatus { bytes, bytes_max, .. } = state.progress().status;
        let file = state.files.back().map(|file| (file.name, file.bytes));
        Tail { file, store: state.store, room_bytes: bytes_max.saturating_sub(bytes) }
    }

    /// Adds what was synced, as bytes, messages and shares of a file, and then reports the outcomes of the pushes.
    pub(super) fn end_write(&self, written: Option<(FileName, u64, u64, Shares)>, outcomes: Vec<SpoolOutcome>) {
        let is_rejected = |outcome: &&SpoolOutcome| !matches!(outcome, SpoolOutcome::Buffered(_));
        self.change(|state| {
            state.is_writing = false;
            if let Some((name, bytes, messages, shares)) = written {
                if state.files.back().is_none_or(|file| file.name != name) {
                    state.files.push_back(SpoolFile::new(name));
                }
                let file = state.files.back_mut().expect("just added");
                file.grow(bytes, messages);
                file.shares.add_all(&shares);
                state.status.buffered_total += messages;
                state.arrived_bytes += bytes;
            }
            state.status.rejected_total += outcomes.iter().filter(is_rejected).count() as u64;
            state.status.is_full = matches!(outcomes.last(), Some(SpoolOutcome::Full(_)));
        });
        self.send(Event::Written(outcomes));
        self.changed.notify_one();
    }

    /// Notes which database this is. Returns the files for others, which leave the list.
    pub(super) fn bind(&self, store: u64) -> Vec<FileName> {
        let is_foreign = |name: &FileName| name.store != 0 && name.store != store;
        self.change(|state| {
            state.store = store;
            let foreign = state.files.iter().map(|file| file.name).filter(is_foreign).collect();
            state.files.retain(|file| !is_foreign(&file.name));
            foreign
        })
    }

    /// Waits for the drain's next task. `None` once the spool has stopped.
    pub(super) fn next_task(&self) -> Option<Task> {
        let mut state = self.lock();
        while !state.is_stopped {
            match state.files.front().map(|file| (file.name, file.rest())) {
                Some((name, rest)) if !rest.is_empty() => return Some(Task::Drain(name, rest)),
                Some((name, _)) if state.files.len() > 1 || !state.is_writing => {
                    state.files.pop_front();
                    state.status.is_full &= !state.files.is_empty();
                    self.send(Event::Changed(state.progress()));
                    return Some(Task::Remove(name));
                }
                None if state.status.failed_files > 0 || state.status.is_full => {
                    let waited = self.changed.wait_timeout(state, RECOUNT_INTERVAL);
                    let (mut waited, time) = waited.expect("a panic ends the process");
                    if time.timed_out() {
                        waited.status.is_full = false;
                        return Some(Task::Recount);
                    }
                    state = waited;
                }
                waiting => {
                    if waiting.is_none() {
                        self.send(Event::Idle);
                    }
                    state = self.changed.wait(state).expect("a panic ends the process");
                }
            }
        }
        None
    }

    /// Notes that the oldest file is done up to `offset`, which is this many messages further.
    pub(super) fn advance(&self, offset: u64, messages: u64) {
        self.change(|state| {
            let file = state.files.front_mut().expect("only the drain removes it");
            file.drained_bytes = offset;
            file.drained_messages = file.messages.min(file.drained_messages + messages);
        });
    }

    /// Starts the oldest file again.
    pub(super) fn rewind(&self) {
        self.change(|state| {
            let file = state.files.front_mut().expect("only the drain removes it");
            (file.drained_bytes, file.drained_messages) = (0, 0);
        });
    }

    /// Waits for some time. Returns false if the spool has stopped.
    pub(super) fn pause(&self, time: Duration) -> bool {
        let waited = self.changed.wait_timeout_while(self.lock(), time, |state| !state.is_stopped);
        !waited.expect("a panic ends the process").0.is_stopped
    }

    pub(super) fn stop(&self) {
        self.lock().is_stopped = true;
        self.changed.notify_one();
    }
}
