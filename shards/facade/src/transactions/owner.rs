//! The task of a transactional id. It serves one job at a time, so no two writes of the id's key overlap.

use std::{
    cell::RefCell,
    collections::{HashMap, VecDeque},
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use futures_channel::oneshot::Sender;
use queen_listener::kafka::storage::{Credential, PerPartition, Refusal, Staging};
use queen_model::kafka::{
    facade_keys::Offset,
    request::BatchOffsets,
    transactions::{RowWrite, Serial, TransactionAnswer, TransactionalId},
};
use queen_runtime::{self as rt, Notify};

use super::{
    batches::{Batches, Sequences},
    order::Order,
    predecessor::Settled,
    state::{IdState, Resolution},
};
use crate::Backend;

/// The most jobs that wait for one id.
const JOBS_MAX: usize = 256;

/// How often an open transaction is checked for its timeout.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// For how long an id without a transaction is remembered, and how many are on one executor. Nothing is lost with one but
/// the sequence numbers of its last batches.
const IDLE_TIME: Duration = Duration::from_mins(1);
const IDS_MAX: usize = 1024;

pub(super) type Reply<T> = Sender<Result<T, Refusal>>;

/// A request about a transactional id.
pub(super) enum Job {
    Read(Reply<TransactionAnswer>),
    Write(Box<RowWrite>, Reply<TransactionAnswer>),
    Batches(Batches, Reply<PerPartition<BatchOffsets>>),
    Offsets(Serial, Vec<Offset>, Reply<Staging>),
    Resolve(Resolution, Reply<()>),
}

impl Job {
    fn is_awaited(&self) -> bool {
        !match self {
            Self::Read(reply) | Self::Write(_, reply) => reply.is_canceled(),
            Self::Batches(_, reply) => reply.is_canceled(),
            Self::Offsets(.., reply) => reply.is_canceled(),
            Self::Resolve(_, reply) => reply.is_canceled(),
        }
    }
}

#[derive(Default)]
struct Mailbox {
    jobs: RefCell<VecDeque<(Credential, Job)>>,
    arrived: Notify,
}

/// The transactional ids that an executor owns and remembers.
#[derive(Default)]
pub(crate) struct Transactions {
    mailboxes: RefCell<HashMap<TransactionalId, Rc<Mailbox>>>,
    /// That of the tenants whose order this executor keeps.
    pub(super) order: RefCell<Order>,
    pub(super) settled: Settled,
}

/// Queues a job, or drops it if too many wait.
pub(super) fn submit(backend: &Rc<Backend>, credential: Credential, name: Arc<str>, job: Job) {
    let mut mailboxes = backend.transactions.mailboxes.borrow_mut();
    let mailbox = mailboxes.entry(TransactionalId { tenant: credential.tenant, name }).or_insert_with_key(|id| {
        let mailbox = Rc::default();
        rt::spawn_local(run(Rc::clone(backend), id.clone(), Rc::clone(&mailbox))).detach();
        mailbox
    });
    let mut jobs = mailbox.jobs.borrow_mut();
    jobs.retain(|(_, job)| job.is_awaited());
    if jobs.len() < JOBS_MAX {
        jobs.push_back((credential, job));
        mailbox.arrived.notify();
    }
}

async fn run(backend: Rc<Backend>, id: TransactionalId, mailbox: Rc<Mailbox>) {
    let (mut state, mut sequences) = (IdState::new(Rc::clone(&backend), id.clone()), Sequences::default());
    let transactions = &backend.transactions;
    loop {
        let next = mailbox.jobs.borrow_mut().pop_front();
        if let Some((credential, job)) = next {
            serve(&mut state, &mut sequences, &credential, job).await;
        } else if state.has_stage() {
            rt::timeout(SWEEP_INTERVAL, mailbox.arrived.wait()).await;
            state.sweep().await;
        } else if state.has_offsets() {
            if is_idle(&mailbox).await {
                state.sweep().await;
            }
        } else if transactions.mailboxes.borrow().len() > IDS_MAX || is_idle(&mailbox).await {
            transactions.mailboxes.borrow_mut().remove(&id);
            return;
        }
    }
}

async fn is_idle(mailbox: &Mailbox) -> bool {
    rt::timeout(IDLE_TIME, mailbox.arrived.wait()).await.is_none() && mailbox.jobs.borrow().is_empty()
}

async fn serve(state: &mut IdState, sequences: &mut Sequences, credential: &Credential, job: Job) {
    match job {
        job if !job.is_awaited() => {}
        Job::Read(reply) => answer(reply, state.read(credential).await, state).await,
        Job::Write(write, reply) => answer(reply, state.write(credential, write.expect, write.row).await, state).await,
        Job::Batches(batches, reply) => answer(reply, batches.stage(state, sequences, credential).await, state).await,
        Job::Offsets(serial, offsets, reply) => answer(reply, state.stage_offsets(serial, offsets).await, state).await,
        Job::Resolve(resolution, reply) => answer(reply, state.resolve(credential, resolution).await, state).await,
    }
}

/// Whoever hears of the end of a transaction finds its offsets stable.
async fn answer<T>(reply: Reply<T>, result: Result<T, Refusal>, state: &mut IdState) {
    let _or_next_time = state.settle_offsets().await;
    drop(reply.send(result));
}
