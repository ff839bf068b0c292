//! The drain's side of the database: how far each tenant's records of the oldest file are stored, and the commits that
//! take them further.
//!
//! A position is a key of the tenant, in a namespace that clients cannot name. It is written in the transaction that has
//! the messages, and only if it has not changed since it was read. So whatever becomes of a commit, of this process or of
//! a copy of the file at another broker, a record is stored once.

use std::sync::{Arc, mpsc};

use hashbrown::HashMap;
use queen_contracts::store::store_id_ops;
use queen_ids::TenantId;
use queen_model::{
    key::{Change, Expiry, KeyName, KeyOp, KeyResult},
    options::QueueOptions,
    request::{Answer, PushPart, Request},
    transaction::{Rollback, TransactionOutcome, TransactionRequest},
};
use queen_storage::random;
use xxhash_rust::xxh3::xxh3_64;

use super::{Call, Event, Shared, format::FileName};

const NAMESPACE: &str = "$spool";

/// How long the positions of a removed file are kept, in case a snapshot of the disk brings it back.
const RETIRED_US: i64 = 30 * 24 * 60 * 60 * 1_000_000;

/// The maximum number of tenants whose requests are in progress at once.
pub(super) const TENANTS_MAX: usize = 256;

/// Why the drain has not got further.
#[derive(Debug)]
pub(super) enum DrainError {
    /// The broker stops.
    Stopped,
    /// The database will never take one of the pushes.
    Refused(String),
    /// It may work at the next attempt.
    Failed(String),
}

/// The positions in one file.
pub(super) struct Positions {
    shared: Arc<Shared>,
    known: HashMap<TenantId, Position>,
}

#[derive(Clone, Copy, Default)]
struct Position {
    /// The tenant's records below this offset are stored.
    offset: u64,
    /// The key's version; 0 if there is none.
    version: u64,
    /// Whether a commit has failed since, which may have been written all the same.
    is_in_doubt: bool,
}

impl Positions {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self { shared, known: HashMap::new() }
    }

    /// Where a tenant's records go on. It has to be [loaded](Self::load).
    pub(super) fn of(&self, tenant: TenantId) -> u64 {
        self.known[&tenant].offset
    }

    /// Reads the positions that are not certain. Returns whether one has gone back, as after a failover or a restore.
    pub(super) fn load(&mut self, file: FileName, mut tenants: Vec<TenantId>) -> Result<bool, DrainError> {
        tenants.retain(|tenant| self.known.get(tenant).is_none_or(|position| position.is_in_doubt));
        let reads = tenants.iter().map(|&tenant| transaction(tenant, Vec::new(), vec![KeyOp::Get(key(file))]));
        let mut loaded = Vec::with_capacity(tenants.len());
        for answer in self.call(reads.collect())? {
            loaded.push(match key_result(answer).map_err(DrainError::for_now)? {
                KeyResult::Found(Some(row)) => {
                    let offset = str::from_utf8(&row.value).ok().and_then(|text| text.parse().ok());
                    let offset =
                        offset.ok_or_else(|| DrainError::Failed(format!("the position of {file} is no number")))?;
                    Position { offset, version: row.version, is_in_doubt: false }
                }
                _ => Position::default(),
            });
        }
        let went_back =
            |(tenant, now): (&TenantId, &Position)| self.known.get(tenant).is_some_and(|was| was.offset > now.offset);
        let has_gone_back = tenants.iter().zip(&loaded).any(went_back);
        if has_gone_back {
            self.known.clear();
        }
        self.known.extend(tenants.into_iter().zip(loaded));
        Ok(has_gone_back)
    }

    /// Stores each tenant's pushes, and that its records below `end` are done. Tenants succeed or fail one by one.
    ///
    /// The position is written even without pushes. Only a write shows that what was read is safe on a standby too.
    pub(super) fn commit(
        &mut self,
        file: FileName,
        pushes: Vec<(TenantId, Vec<PushPart>)>,
        end: u64,
    ) -> Result<(), DrainError> {
        self.commit_with(file, pushes, end, None)
    }

    /// Stores a piece of the push at `start`, and that this many of its messages are done.
    pub(super) fn commit_piece(
        &mut self,
        file: FileName,
        tenant: TenantId,
        piece: Vec<PushPart>,
        start: u64,
        messages: u64,
    ) -> Result<(), DrainError> {
        let value = messages.to_string().into_bytes().into();
        let change = Change::Put { value, expiry: Expiry::After(RETIRED_US), expect: None };
        let progress = KeyOp::Write { name: key_of_push(file, start), change, required: true };
        self.commit_with(file, vec![(tenant, piece)], start, Some(&progress))
    }

    /// How many messages of the push at `start` are stored. The position has to be loaded before: each piece changes its
    /// version, so the next commit fails if this is out of date.
    pub(super) fn messages_stored(&self, file: FileName, tenant: TenantId, start: u64) -> Result<u64, DrainError> {
        let read = transaction(tenant, Vec::new(), vec![KeyOp::Get(key_of_push(file, start))]);
        let KeyResult::Found(Some(row)) = key_result(self.call_one(read)?).map_err(DrainError::for_now)? else {
            return Ok(0);
        };
        let messages = str::from_utf8(&row.value).ok().and_then(|text| text.parse().ok());
        messages.ok_or_else(|| DrainError::Failed(format!("the progress of a push in {file} is no number")))
    }

    fn commit_with(
        &mut self,
        file: FileName,
        pushes: Vec<(TenantId, Vec<PushPart>)>,
        end: u64,
        progress: Option<&KeyOp>,
    ) -> Result<(), DrainError> {
        let tenants: Vec<_> = pushes.iter().map(|(tenant, _)| *tenant).collect();
        let requests = pushes.into_iter().map(|(tenant, parts)| {
            let position = self.known[&tenant];
            let position = put(file, position.offset.max(end), position.version, Expiry::Never);
            transaction(tenant, parts, progress.cloned().into_iter().chain([position]).collect())
        });
        let mut outcome = Ok(());
        for (tenant, answer) in tenants.iter().zip(self.call(requests.collect())?) {
            let position = self.known.get_mut(tenant).expect("it is loaded");
            match key_result(answer) {
                Ok(KeyResult::Written(written)) => {
                    (position.offset, position.version) = (position.offset.max(end), written.version);
                }
                Ok(other) => unreachable!("wrote a key, got {other:?}"),
                Err(drain_error) => {
                    position.is_in_doubt = true;
                    outcome = outcome.and(Err(drain_error));
                }
            }
        }
        outcome
    }

    /// Forgets the positions of a file that is done. If it is gone from the disk too, they are left to expire.
    pub(super) fn retire(&mut self, file: FileName, is_removed: bool) -> Result<(), DrainError> {
        let known: Vec<_> = self.known.drain().filter(|_| is_removed).collect();
        for tenants in known.chunks(TENANTS_MAX) {
            let requests = tenants.iter().map(|&(tenant, Position { offset, version, .. })| {
                transaction(tenant, Vec::new(), vec![put(file, offset, version, Expiry::After(RETIRED_US))])
            });
            // A failure leaves a small row behind.
            self.call(requests.collect())?;
        }
        Ok(())
    }

    /// What identifies the database in the names of files. Never 0.
    pub(super) fn store_id(&self) -> Result<u64, DrainError> {
        let keys = store_id_ops(random::number().cast_unsigned()).into();
        match key_result(self.call_one(transaction(TenantId::DEFAULT, Vec::new(), keys))?)? {
            KeyResult::Found(Some(row)) => Ok(xxh3_64(&row.value).max(1)),
            _ => Err(DrainError::Failed("the database has lost its id".into())),
        }
    }

    /// The deduplication window that a queue has, or will have when it is created.
    pub(super) fn dedup_window_ms(&self, tenant: TenantId, queue: &Arc<str>) -> Result<u64, DrainError> {
        match self.call_one(Request::Queue { tenant, name: Arc::clone(queue) })? {
            Answer::Queue(row) => {
                let options = row.map_or_else(QueueOptions::implicit, |row| row.options);
                Ok(options.dedup_window_s.unsigned_abs().saturating_mul(1000))
            }
            Answer::Failed(failure) => Err(DrainError::Failed(failure.to_string())),
            other => unreachable!("asked for a queue, got {other:?}"),
        }
    }

    fn call_one(&self, request: Request) -> Result<Answer, DrainError> {
        Ok(self.call(vec![request])?.pop().expect("an answer for each request"))
    }

    /// Has the role serve requests. That waits while the database is away, and with pushes during push maintenance.
    fn call(&self, requests: Vec<Request>) -> Result<Vec<Answer>, DrainError> {
        if requests.is_empty() {
            return Ok(Vec::new());
        }
        let (reply, answers) = mpsc::channel();
        self.shared.backlog.send(Event::Call(Call { requests, reply }));
        answers.recv().map_err(|_| DrainError::Stopped)
    }
}

impl DrainError {
    /// The same for a request that has no push to blame.
    pub(super) fn for_now(self) -> Self {
        match self {
            Self::Refused(why) => Self::Failed(why),
            other => other,
        }
    }
}

fn key(file: FileName) -> KeyName {
    KeyName { namespace: NAMESPACE.into(), key: format!("{:032x}", file.id).into() }
}

fn key_of_push(file: FileName, start: u64) -> KeyName {
    KeyName { namespace: NAMESPACE.into(), key: format!("{:032x}/{start}", file.id).into() }
}

fn put(file: FileName, offset: u64, version: u64, expiry: Expiry) -> KeyOp {
    let change = Change::Put { value: offset.to_string().into_bytes().into(), expiry, expect: Some(version) };
    KeyOp::Write { name: key(file), change, required: true }
}

fn transaction(tenant: TenantId, pushes: Vec<PushPart>, keys: Vec<KeyOp>) -> Request {
    let request = TransactionRequest { tenant, pushes, keys, skips_duplicates: true, ..TransactionRequest::default() };
    Request::Transaction(Box::new(request))
}

/// The result of a transaction's last key operation.
fn key_result(answer: Answer) -> Result<KeyResult, DrainError> {
    match answer {
        Answer::Transaction(TransactionOutcome::Committed(mut committed)) => {
            Ok(committed.keys.pop().expect("it has one"))
        }
        Answer::Transaction(TransactionOutcome::RolledBack(rollback)) => Err(match rollback {
            Rollback::Key { .. } => DrainError::Failed("the position in the database has changed".into()),
            Rollback::Refused { reason } => DrainError::Refused(reason.into()),
            other => DrainError::Refused(format!("{other:?}")),
        }),
        Answer::Failed(failure) => Err(DrainError::Failed(failure.to_string())),
        other => unreachable!("asked for a transaction, got {other:?}"),
    }
}
