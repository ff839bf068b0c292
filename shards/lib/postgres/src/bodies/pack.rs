//! Gets the bodies of a commit ready for its lane: compresses and encrypts them, and makes references to the large ones.
//!
//! A small commit without encryption goes to its lane at once. Others are packed on the helper thread, one after the other. A batch that has
//! to follow one of those queues behind it, however small it is. A [direct] batch keeps its bodies, for the upload.

use std::{cell::RefCell, collections::VecDeque, rc::Rc, time::Instant};

use queen_model::{
    bundle::Bundle,
    encryption::KeyRing,
    store::{Append, Batch, JobId},
};
use queen_runtime as rt;
use queen_storage::encryption::payloads::Writes;

use super::{PACKER, direct, write::Apart};
use crate::{
    commits::lane::{self, LaneWork},
    server::Server,
};

/// The store role's thread packs this much by itself. The helper may have to wait for a core, and the commit with it. Commits
/// grow under load, so the helper takes over when this thread gets busy.
const IN_PLACE_BYTES_MAX: usize = 128 * 1024;

/// A commit as the log hands it out.
pub(crate) enum Unpacked {
    Batch(Batch),
    Bundles(Vec<Bundle>),
}

/// The commits that wait for the helper thread. The log limits their number.
#[derive(Default)]
pub(crate) struct Packing(RefCell<Queue>);

#[derive(Default)]
struct Queue {
    /// The commit that is being packed.
    current: Option<JobId>,
    waiting: VecDeque<Waiting>,
}

struct Waiting {
    job: JobId,
    commit: Unpacked,
    /// The number of failovers when it was planned.
    failovers: u64,
    /// As in [`direct::Packed`].
    key_used_since: Option<Instant>,
}

/// Packs a commit and hands it to a lane.
pub(crate) fn start(server: &Rc<Server>, job: JobId, mut commit: Unpacked) {
    let (failovers, group_bytes) = (server.access.primary.failovers(), group_bytes(server));
    let key_used_since = (commit.is_direct() && commit.writes().has_marks()).then(Instant::now);
    let mut queue = server.packing.0.borrow_mut();
    let is_queued = |job| queue.current == Some(job) || queue.waiting.iter().any(|waiting| waiting.job == job);
    if commit.is_light(group_bytes.is_some(), &server.keys) && !commit.behind().is_some_and(is_queued) {
        let apart = commit.pack(group_bytes, &server.keys);
        return to_lane(server, Waiting { job, commit, failovers, key_used_since }, apart);
    }
    let waiting = Waiting { job, commit, failovers, key_used_since };
    if queue.current.is_some() {
        return queue.waiting.push_back(waiting);
    }
    queue.current = Some(job);
    rt::spawn_local(pack_in_order(Rc::clone(server), waiting)).detach();
}

/// The size from which the bodies of a commit go into a table, if any do. For fewer, the larger statement costs more than
/// `TRUNCATE` saves.
///
/// With `QUEEN_PG_BODY_GROUP_BYTES=0`, the commits of some 30 KB in `perf/compare --only durable-batches` take 1.16
/// times as long. `TRUNCATE` saves some 4 µs a KB later, so the default of 64 KiB is an estimate of where it pays.
fn group_bytes(server: &Server) -> Option<usize> {
    server.upkeep.takes_bodies().then_some(server.access.config.body_group_bytes.max(1))
}

/// Packs a commit, and then those that wait.
async fn pack_in_order(server: Rc<Server>, first: Waiting) {
    let mut next = Some(first);
    while let Some(mut waiting) = next {
        let group_bytes = group_bytes(&server);
        let is_light = waiting.commit.is_light(group_bytes.is_some(), &server.keys);
        let keys = server.keys.clone();
        let pack = move || (waiting.commit.pack(group_bytes, &keys), waiting);
        let (apart, packed) = if is_light {
            // Once the lane has sent the commit before, this one is sent right behind it.
            rt::yield_now().await;
            pack()
        } else {
            rt::offload(pack).await
        };
        to_lane(&server, packed, apart);
        let mut queue = server.packing.0.borrow_mut();
        next = queue.waiting.pop_front();
        queue.current = next.as_ref().map(|next| next.job);
    }
}

fn to_lane(server: &Rc<Server>, packed: Waiting, apart: Apart) {
    let Waiting { job, commit, failovers, key_used_since } = packed;
    let work = match commit {
        Unpacked::Batch(batch) if server.direct.takes(&batch) => {
            return direct::start(server, direct::Packed { job, batch, apart, failovers, key_used_since });
        }
        Unpacked::Batch(batch) => LaneWork::Batch(Rc::new(batch)),
        Unpacked::Bundles(bundles) => LaneWork::Bundles(Rc::new(bundles)),
    };
    lane::start(server, job, work, apart, failovers);
}

impl Unpacked {
    fn is_direct(&self) -> bool {
        matches!(self, Self::Batch(batch) if batch.is_direct)
    }

    fn behind(&self) -> Option<JobId> {
        match self {
            Self::Batch(batch) => batch.behind,
            Self::Bundles(_) => None,
        }
    }

    /// Its appends, in the order of its statement.
    fn appends(&mut self) -> impl Iterator<Item = &mut Append> {
        let (own, bundles): (&mut [Append], &mut [Bundle]) = match self {
            Self::Batch(batch) => (&mut batch.appends, &mut []),
            Self::Bundles(bundles) => (&mut [], bundles),
        };
        own.iter_mut().chain(bundles.iter_mut().flat_map(|bundle| &mut bundle.appends))
    }

    fn writes(&mut self) -> Writes<'_> {
        match self {
            Self::Batch(batch) => Writes::of_batch(batch),
            Self::Bundles(bundles) => Writes::of_bundles(bundles),
        }
    }

    /// Whether packing it costs less than a hop. The store role's thread never encrypts.
    fn is_light(&mut self, needs_checksums: bool, keys: &KeyRing) -> bool {
        if keys.present().is_some() && self.writes().has_marks() {
            return false;
        }
        let (mut bytes, mut to_compress_bytes) = (0, 0);
        for Append { data, .. } in self.appends() {
            bytes += data.len();
            to_compress_bytes += if data.may_compress() { data.len() } else { 0 };
        }
        (if needs_checksums { bytes } else { to_compress_bytes }) <= IN_PLACE_BYTES_MAX
    }

    fn pack(&mut self, group_bytes: Option<usize>, keys: &KeyRing) -> Apart {
        PACKER.with_borrow_mut(|packer| self.appends().for_each(|append| packer.compress(&mut append.data)));
        self.writes().seal(keys);
        if !self.is_direct() && is_for_table(self.appends(), group_bytes) {
            return Apart::take_from(self.appends());
        }
        Apart::default()
    }
}

/// Whether the large bodies of a commit go into a table.
fn is_for_table<'a>(appends: impl Iterator<Item = &'a mut Append>, group_bytes: Option<usize>) -> bool {
    let large = appends.filter(|append| Apart::takes(&append.data));
    group_bytes.is_some_and(|group_bytes| large.map(|append| append.data.len()).sum::<usize>() >= group_bytes)
}

/// Finishes packing a direct batch that goes to the database after all.
pub(super) async fn for_database(server: &Server, mut batch: Batch) -> (Apart, Batch) {
    if !is_for_table(batch.appends.iter_mut(), group_bytes(server)) {
        return (Apart::default(), batch);
    }
    rt::offload(move || (Apart::take_from(batch.appends.iter_mut()), batch)).await
}
