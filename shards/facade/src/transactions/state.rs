//! One transactional id: its row, kept in step with its key, and the stage of its open transaction.
//!
//! The partitions and groups of a row are only in memory. Without the stage they are of no use.

use std::{fmt, mem, rc::Rc};

use queen_listener::kafka::storage::{Cause, Credential, Refusal, Staging};
use queen_model::kafka::{
    facade_keys::Offset,
    transactions::{
        Decision, Serial, TransactionAnswer, TransactionRow,
        TransactionState::{Ending, Open},
        TransactionalId,
    },
};
use queen_runtime::random;

use super::{
    calls::{self, Commit},
    is_overdue,
    key::{self, Stored},
    now_us,
    offsets::OwnEntries,
    stage::{PARTITIONS_MAX, Stage, TOO_MANY_PARTITIONS},
};
use crate::Backend;

const LOG_TARGET: &str = "queen_data::facade::transactions::state";

/// How often a job reads the key while somebody else keeps writing it.
pub(super) const READS_MAX: usize = 4;

/// What is done about a commit that may be on its way.
#[derive(Clone, Copy)]
pub(super) enum Resolution {
    /// Finds out whether it has arrived.
    Look,
    /// Makes sure that it does nothing if it arrives later.
    Stop,
}

pub(super) struct IdState {
    backend: Rc<Backend>,
    id: TransactionalId,
    /// Tells the writes of this task from all others.
    incarnation: u64,
    /// The version of the key when it was last seen, or 0 if there was no key.
    version: Option<u64>,
    /// The row of that version. Once it is changed in memory, its own version is negative.
    row: Option<TransactionRow>,
    /// An open row without one is doomed. One without an open row waits to hear whether its beginning was stored.
    stage: Option<Stage>,
    offsets: OwnEntries,
    /// Whether the open transaction has too many partitions, and its producer has not been told yet.
    has_untold_excess: bool,
}

impl IdState {
    pub(super) fn new(backend: Rc<Backend>, id: TransactionalId) -> Self {
        // Every reader of JSON keeps a number of 53 bits.
        let (incarnation, offsets) = (random::number() >> 11, OwnEntries::new(id.clone()));
        Self { backend, id, incarnation, version: None, row: None, stage: None, offsets, has_untold_excess: false }
    }

    pub(super) fn backend(&self) -> &Rc<Backend> {
        &self.backend
    }

    /// The row as it was last seen.
    pub(super) fn row(&self) -> Option<&TransactionRow> {
        self.row.as_ref()
    }

    pub(super) fn has_stage(&self) -> bool {
        self.stage.is_some()
    }

    fn is_open(&self) -> bool {
        self.row.as_ref().is_some_and(|row| row.state == Open)
    }

    /// The stage, if its transaction still takes records and offsets.
    pub(super) fn open_stage(&mut self) -> Option<&mut Stage> {
        let is_open = self.is_open();
        self.stage.as_mut().filter(|stage| is_open && !stage.is_sealed)
    }

    pub(super) fn is_doomed(&self) -> bool {
        self.is_open() && self.stage.is_none()
    }

    /// Drops what the open transaction has staged, so that it can never be committed without a part of it.
    pub(super) fn doom(&mut self, reason: impl fmt::Display) {
        self.stage = None;
        let subject = format!("a Kafka transaction has to be aborted: {reason}");
        self.backend.queen.warn(&subject, &format!("transactional id {:?}", self.id.name));
    }

    /// Whether the next batch of a doomed transaction is the one that exceeds a limit.
    pub(super) fn take_excess(&mut self) -> bool {
        mem::take(&mut self.has_untold_excess)
    }

    /// Whether some offsets are unstable because of it.
    pub(super) fn has_offsets(&self) -> bool {
        !self.offsets.is_empty()
    }

    pub(super) async fn settle_offsets(&mut self) -> Result<(), Refusal> {
        self.offsets.settle(&self.backend, self.stage.as_ref().map(|stage| stage.serial)).await
    }

    /// Reads the key, and aborts a transaction whose time is over.
    pub(super) async fn read(&mut self, credential: &Credential) -> Result<TransactionAnswer, Refusal> {
        for _ in 0..READS_MAX {
            self.load(credential).await?;
            let Some(mut row) = self.row.clone() else { return Ok(TransactionAnswer::Row(None)) };
            if is_overdue(&row, now_us()) {
                row.time_out();
                if !self.store(credential, row).await? {
                    continue;
                }
                tracing::info!(target: LOG_TARGET, id = &*self.id.name, "Kafka transaction timed out");
            }
            return Ok(self.answer());
        }
        Err(contended())
    }

    /// Settles a commit that may be on its way, for a client that needs its offsets.
    ///
    /// With users, that client needs no right on this id, so the credential of the commit is tried first. If both are
    /// refused, the commit stays in doubt until the transaction's time is over. Queen would refuse it too.
    pub(super) async fn resolve(&mut self, asker: &Credential, resolution: Resolution) -> Result<(), Refusal> {
        let sender = self.offsets.in_doubt().filter(|sender| self.backend.has_users() && *sender != asker).cloned();
        for credential in sender.iter().chain([asker]) {
            let outcome = match resolution {
                Resolution::Look => self.read(credential).await.map(drop),
                Resolution::Stop => self.stop_commit(credential).await,
            };
            if !is_refused_by_rule(&self.backend, &outcome) {
                return outcome;
            }
        }
        if self.stage.as_ref().is_none_or(|stage| stage.due_us <= now_us()) {
            self.stage = None;
            self.offsets.end_doubt();
        }
        Ok(())
    }

    /// Writes the key again if a commit may be on its way, which stops that. Another process may have sent one for a
    /// doomed transaction.
    async fn stop_commit(&mut self, credential: &Credential) -> Result<(), Refusal> {
        for _ in 0..READS_MAX {
            let row = match self.read(credential).await? {
                TransactionAnswer::Doomed(row) => row,
                TransactionAnswer::Row(Some(row)) if self.offsets.in_doubt().is_some() => row,
                _ => return Ok(()),
            };
            if self.store(credential, row).await? {
                return Ok(());
            }
        }
        Err(contended())
    }

    /// Ends a transaction whose time is over. If Queen is away, its memory is freed all the same, and the next read ends
    /// it. The offsets of a commit that was sent stay unstable until then.
    pub(super) async fn sweep(&mut self) {
        let due = match &self.stage {
            Some(stage) => (stage.due_us <= now_us()).then_some(&stage.credential),
            None => self.offsets.in_doubt(),
        };
        if let Some(credential) = due.cloned() {
            let _ = self.resolve(&credential, Resolution::Look).await;
            self.stage = None;
        }
        let _or_next_time = self.settle_offsets().await;
    }

    /// Replaces the row that has the version `expect`.
    pub(super) async fn write(
        &mut self,
        credential: &Credential,
        expect: Option<i64>,
        row: TransactionRow,
    ) -> Result<TransactionAnswer, Refusal> {
        if self.version.is_none() {
            self.load(credential).await?;
        }
        if expect != self.row.as_ref().map(|row| row.version) {
            return Ok(TransactionAnswer::Conflict);
        }
        match row.state {
            Open => self.add_to_transaction(credential, row).await,
            Ending(Decision::Commit) => self.commit(credential, row).await,
            _ => Ok(if self.store(credential, row).await? { self.answer() } else { TransactionAnswer::Conflict }),
        }
    }

    pub(super) async fn stage_offsets(&mut self, serial: Serial, offsets: Vec<Offset>) -> Result<Staging, Refusal> {
        // Not all clients survive a refusal here. The commit tells them.
        if self.is_doomed() {
            return Ok(Staging::Stored);
        }
        self.settle_offsets().await?;
        let Some(stage) = self.open_stage().filter(|stage| stage.serial == serial) else { return Ok(Staging::NotOpen) };
        if let Err(excess) = stage.add_offsets(&offsets) {
            self.doom(excess);
            return Ok(Staging::TooMany);
        }
        self.offsets.add(&self.backend, serial, &offsets).await.map(|()| Staging::Stored)
    }

    /// Takes a row with more partitions or groups, and begins its transaction unless that is open.
    async fn add_to_transaction(
        &mut self,
        credential: &Credential,
        mut row: TransactionRow,
    ) -> Result<TransactionAnswer, Refusal> {
        if !self.is_open() {
            (row.started_us, self.has_untold_excess) = (now_us(), false);
            let (budget, due_us) = (&self.backend.shards.facade().staging, row.due_us().expect("it is open"));
            // That of an earlier attempt makes room first.
            self.stage = None;
            self.stage = Stage::open(budget, row.serial, due_us, credential.clone());
            if self.stage.is_none() {
                return Ok(TransactionAnswer::TooManyOpen);
            }
            let bare = TransactionRow { partitions: [].into(), groups: [].into(), ..row.clone() };
            let stored = self.store(credential, bare).await;
            if stored.as_ref().is_err_and(|refusal| !refusal.may_have_written()) {
                self.stage = None;
            }
            if !stored? {
                return Ok(TransactionAnswer::Conflict);
            }
        }
        if row.partitions.len() > PARTITIONS_MAX {
            // Not all clients survive a refusal here. Their next batch or their commit tells them.
            self.has_untold_excess |= self.has_stage();
            self.doom(TOO_MANY_PARTITIONS);
            return Ok(TransactionAnswer::Row(self.row.clone()));
        }
        row.version = random::number().cast_signed() | i64::MIN;
        self.row = Some(row);
        Ok(TransactionAnswer::Row(self.row.clone()))
    }

    async fn commit(&mut self, credential: &Credential, mut row: TransactionRow) -> Result<TransactionAnswer, Refusal> {
        row.finish();
        match self.send_commit(credential, &row).await? {
            Commit::Done => {
                self.offsets.key_has_changed(Some(&row));
                (self.version, self.row, self.stage) = (None, None, None);
                Ok(TransactionAnswer::Row(Some(row)))
            }
            Commit::Conflict => Ok(TransactionAnswer::Conflict),
            Commit::Impossible(reason) => {
                // An earlier commit may still be on its way, even from another process. A write of the key stops it.
                let open = self.row.clone().expect("only an open transaction is decided");
                self.doom(reason);
                Ok(if self.store(credential, open).await? { self.answer() } else { TransactionAnswer::Conflict })
            }
        }
    }

    /// Sends the stage to Queen, with the row that says that it is committed.
    async fn send_commit(&mut self, credential: &Credential, row: &TransactionRow) -> Result<Commit, Refusal> {
        let backend = &self.backend;
        let Some(stage) = &mut self.stage else {
            return Ok(Commit::Impossible("it has met a limit, or has lost its records in a restart".into()));
        };
        // Nobody gets records stored by having somebody else commit them.
        match calls::check_others(backend, stage, credential).await {
            Err(Refusal { cause: Cause::Forbidden, message }) => return Ok(Commit::Impossible(message.into())),
            checked => checked?,
        }
        let was_in_doubt = self.offsets.in_doubt().is_some();
        let mut ops = vec![key::put(&self.id.name, row, self.incarnation, self.version.unwrap_or_default())];
        match self.offsets.prepare_commit(backend, credential, stage.offsets()).await? {
            Some(puts) => ops.extend(puts),
            None => return Ok(Commit::Conflict),
        }
        stage.is_sealed = true;
        let commit = calls::commit(backend, credential, stage.body(&ops).into()).await;
        // Nothing is on its way, and this credential may not be able to find that out any more.
        if !was_in_doubt && is_refused_by_rule(backend, &commit) {
            self.offsets.end_doubt();
        }
        commit
    }

    async fn load(&mut self, credential: &Credential) -> Result<(), Refusal> {
        let key = calls::read_key(&self.backend, credential, &self.id.name).await?;
        let version = key.as_ref().map_or(0, |key| key.version);
        if self.version != Some(version) {
            let stored = key.as_ref().and_then(Stored::read);
            let is_own = stored.as_ref().is_some_and(|stored| stored.incarnation == self.incarnation);
            self.adopt(version, stored.map(|stored| stored.row), is_own);
        }
        Ok(())
    }

    /// Writes the key. Returns `false` if it has changed since it was last seen.
    async fn store(&mut self, credential: &Credential, mut row: TransactionRow) -> Result<bool, Refusal> {
        row.finish();
        let put = key::put(&self.id.name, &row, self.incarnation, self.version.unwrap_or_default());
        let Some(version) = calls::write_key(&self.backend, credential, put).await? else { return Ok(false) };
        row.version = version.cast_signed();
        self.adopt(version, Some(row), true);
        Ok(true)
    }

    /// Goes on from a new version of the key. The stage stays only if that is the write that has begun its transaction.
    fn adopt(&mut self, version: u64, row: Option<TransactionRow>, is_own: bool) {
        let open = row.as_ref().filter(|row| is_own && row.state == Open).map(|row| row.serial);
        self.stage.take_if(|stage| Some(stage.serial) != open);
        self.offsets.key_has_changed(row.as_ref());
        (self.version, self.row) = (Some(version), row);
    }

    fn answer(&self) -> TransactionAnswer {
        match self.row.clone() {
            Some(row) if self.is_doomed() => TransactionAnswer::Doomed(row),
            row => TransactionAnswer::Row(row),
        }
    }
}

fn is_refused_by_rule<T>(backend: &Backend, outcome: &Result<T, Refusal>) -> bool {
    backend.has_users() && outcome.as_ref().is_err_and(|refusal| refusal.cause == Cause::Forbidden)
}

pub(super) fn contended() -> Refusal {
    Refusal::new(Cause::Unavailable, "another facade keeps writing the key of this transactional id")
}
