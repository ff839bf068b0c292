//! Direct writes: the bodies of a batch go to the bucket, and the database commits only their rows.
//!
//! Each such batch has a task between [packing](super::pack) and its lane. The task [uploads](uploader) the batch's
//! [object], waits for the batch that it follows, and hands it on. If there is no upload, the bodies go to the database.

pub(crate) mod object;
pub(super) mod read_ahead;
mod uploader;

use std::{
    cell::RefCell,
    collections::HashMap,
    pin::pin,
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant},
};

use futures_channel::oneshot;
use queen_contracts::queries::writes::RenewSeal;
use queen_model::store::{Batch, JobId};
use queen_runtime as rt;
use queen_storage::{
    job::Job,
    tier::{reader::Reader, supply::Reserved},
};
use tokio::sync::{Semaphore, SemaphorePermit};

use self::{object::Bodies, uploader::Uploader};
use super::{pack, write::Apart};
use crate::{
    commits::lane::{self, LaneWork},
    server::Server,
};

/// When an encrypted commit starts, its key stays listed for at least five seconds. After this time it is checked again.
const KEY_CHECK_AFTER: Duration = Duration::from_secs(3);

/// How often a batch that waits for its turn checks whether the database is still reachable.
const TURN_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The batches between packing and their lanes. The log limits their number.
pub(crate) struct DirectWrites {
    uploader: Rc<Uploader>,
    /// For each, what tells its follower that it has gone to its lane.
    held: RefCell<HashMap<JobId, oneshot::Receiver<()>>>,
    /// Batches fall back one at a time, which leaves the database room for other queues.
    fallback: Semaphore,
}

/// A batch that is compressed and encrypted.
pub(super) struct Packed {
    pub(super) job: JobId,
    pub(super) batch: Batch,
    /// Empty if the batch is direct.
    pub(super) apart: Apart,
    /// The number of failovers when it was planned.
    pub(super) failovers: u64,
    /// When the store got it, if it is direct and encrypted.
    pub(super) key_used_since: Option<Instant>,
}

impl DirectWrites {
    pub(crate) fn new(tier: Arc<Reader>) -> Self {
        Self { uploader: Rc::new(Uploader::new(tier)), held: RefCell::default(), fallback: Semaphore::new(1) }
    }

    /// Whether a batch has to pass through here: it is direct, or follows one that is still here.
    pub(super) fn takes(&self, batch: &Batch) -> bool {
        batch.is_direct || batch.behind.is_some_and(|leader| self.held.borrow().contains_key(&leader))
    }
}

/// Starts the task of a batch.
pub(super) fn start(server: &Rc<Server>, packed: Packed) {
    let (handed_on, for_follower) = oneshot::channel();
    let mut held = server.direct.held.borrow_mut();
    let leader = packed.batch.behind.and_then(|leader| held.remove(&leader));
    held.insert(packed.job, for_follower);
    drop(held);
    rt::spawn_local(write(Rc::clone(server), packed, leader, handed_on)).detach();
}

async fn write(
    server: Rc<Server>,
    packed: Packed,
    leader: Option<oneshot::Receiver<()>>,
    handed_on: oneshot::Sender<()>,
) {
    let Packed { job, mut batch, mut apart, mut failovers, key_used_since } = packed;
    let (mut row, mut falls_back) = (None, false);
    if let Some(bodies) = Bodies::of(&batch) {
        if let Some((reserved, layout)) = server.direct.uploader.upload(bodies).await {
            layout.apply_to(&mut batch);
            (row, apart) = (Some(reserved), Apart::in_object(layout));
        } else {
            (apart, batch) = pack::for_database(&server, batch).await;
            falls_back = true;
        }
    }
    if let Some(leader) = leader {
        let _dropped = leader.await;
    }
    // Not earlier, since the leader may need the turn too.
    let _turn = if falls_back { fallback_turn(&server).await } else { None };
    if key_used_since.is_some_and(|since| since.elapsed() > KEY_CHECK_AFTER) && !keeps_key(&server, &batch).await {
        failovers = lane::OUTDATED;
    }
    let appends = batch.appends.len();
    lane::start(&server, job, LaneWork::Batch(Rc::new(batch)), apart, failovers);
    let written = server.lanes.borrow_mut().watch(job);
    server.direct.held.borrow_mut().remove(&job);
    drop(handed_on);
    if let (Ok(written), Some(row)) = (written.await, row) {
        settle(&server, row, written, appends).await;
    }
}

/// Waits until no other batch falls back. Without a database there is no waiting, so that the lane's timeout applies.
async fn fallback_turn(server: &Server) -> Option<SemaphorePermit<'_>> {
    let mut turn = pin!(server.direct.fallback.acquire());
    while server.is_reachable.get() {
        if let Some(turn) = rt::timeout(TURN_CHECK_INTERVAL, &mut turn).await {
            return turn.ok();
        }
    }
    None
}

/// Tells the other brokers that this one still writes with its key, and returns whether the batch's queue still lists it.
/// They may have rotated it out while this broker was paused.
async fn keeps_key(server: &Rc<Server>, batch: &Batch) -> bool {
    let (seal, queue) = (server.keys.present(), batch.appends[0].queue);
    let listed = server.run_job(Job::Write(RenewSeal { seal }.into())).await;
    listed.is_ok_and(|listed| listed.take::<RenewSeal>().rows.iter().any(|row| (row.queue, row.seal) == (queue, seal)))
}

/// Tells the supply what has become of a row, after a commit has written so many of its batch's appends.
async fn settle(server: &Rc<Server>, row: Reserved, written: usize, appends: usize) {
    if written < appends {
        server.tier.report().lock().direct.skipped_objects += 1;
    }
    if written > 0 {
        row.sealed();
    } else if object::is_given_up(server, row.id()).await {
        // The other rows are as old, and each would cost an upload.
        server.tier.supply().discard();
    }
}
