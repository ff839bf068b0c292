//! Uploads the objects of direct batches, several at once, within limits on memory and time.
//!
//! A batch whose upload fails goes to the database alone. When half of the recent uploads have failed, or none can begin, it
//! refuses all batches at once, and probes the bucket in the background. So only a few batches wait for a bucket that hangs.

use std::{
    cell::{Cell, OnceCell, RefCell},
    collections::VecDeque,
    pin::pin,
    rc::{Rc, Weak},
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use queen_runtime::{self as rt, LogLimit};
use queen_storage::tier::{names::ObjectId, reader::Reader, supply::Reserved};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::object::{Bodies, Layout};

const LOG_TARGET: &str = "queen_store::postgres::direct";

/// How long a batch waits for a reserved row, and how long for its upload.
const TIMEOUT: Duration = Duration::from_secs(2);

/// If no upload succeeds in this time, the memory is held by abandoned ones, and waiting for it is pointless.
const MEMORY_STALL: Duration = Duration::from_secs(5);

/// A probe uploads this many zeros. A bucket that is too slow for batches would pass a smaller one.
const PROBE_BYTES: usize = 1 << 20;

/// The pause before a probe doubles within these bounds.
const PROBE_PAUSE_MIN: Duration = Duration::from_secs(1);
const PROBE_PAUSE_MAX: Duration = Duration::from_secs(8);

/// The rate of failures is that of so many uploads, or of all since the last probe if those are fewer.
const RECENT_UPLOADS: usize = 6;

/// Why there was no upload.
enum Failure {
    /// There is no row or no memory, which holds for all batches.
    Unprepared(Box<str>),
    /// The bucket has failed this one.
    Upload(Box<str>),
}

impl Failure {
    fn into_reason(self) -> Box<str> {
        let (Self::Unprepared(reason) | Self::Upload(reason)) = self;
        reason
    }
}

pub(super) struct Uploader {
    tier: Arc<Reader>,
    /// The memory for objects, and its size in bytes. A broker without direct writes leaves it to the reader.
    memory: OnceCell<(Arc<Semaphore>, u32)>,
    /// The number of uploads that have succeeded.
    uploads: Cell<u64>,
    /// For each recent upload, whether it has failed.
    recent: RefCell<VecDeque<bool>>,
    /// Whether batches are refused until a probe succeeds.
    is_probing: Cell<bool>,
    /// A bucket that is barely fast enough fails again and again.
    logged: LogLimit<4>,
    logged_alone: LogLimit<4>,
}

/// An object in memory. It counts until its last byte is dropped, which a stuck connection or thread may delay.
struct Content {
    bytes: Vec<u8>,
    _memory: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Content {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Uploader {
    pub(super) fn new(tier: Arc<Reader>) -> Self {
        Self {
            tier,
            memory: OnceCell::new(),
            uploads: Cell::new(0),
            recent: RefCell::default(),
            is_probing: Cell::new(false),
            logged: LogLimit::default(),
            logged_alone: LogLimit::default(),
        }
    }

    /// Uploads bodies as one object. `None` if they have to go to the database.
    pub(super) async fn upload(self: &Rc<Self>, bodies: Bodies) -> Option<(Reserved, Layout)> {
        let bytes = bodies.bytes() as u64;
        let uploaded = self.try_upload(bodies).await.unwrap_or_else(|failure| {
            match failure {
                Failure::Upload(reason) if !self.is_failing() => {
                    if self.logged_alone.admits() {
                        tracing::warn!(target: LOG_TARGET, "a batch of direct writes goes to the database: {reason}");
                    }
                }
                failure => self.start_probing(failure.into_reason()),
            }
            None
        });
        let figures = &mut self.tier.report().lock().direct;
        if uploaded.is_some() {
            figures.objects += 1;
            figures.bytes += bytes;
        } else {
            figures.fallback_batches += 1;
            figures.fallback_bytes += bytes;
        }
        uploaded
    }

    /// `None` if batches are refused, before or during the wait for memory.
    async fn try_upload(&self, bodies: Bodies) -> Result<Option<(Reserved, Layout)>, Failure> {
        if self.is_probing.get() {
            return Ok(None);
        }
        let memory = self.reserve_memory(bodies.bytes()).await?;
        if self.is_probing.get() {
            return Ok(None);
        }
        self.put(memory, |object| bodies.lay_out(object)).await.map(Some)
    }

    /// Waits for memory for as long as other uploads succeed. An object that is larger than all of it goes alone.
    async fn reserve_memory(&self, bytes: usize) -> Result<OwnedSemaphorePermit, Failure> {
        let (memory, bytes_max) = self.memory.get_or_init(|| {
            let bytes_max = self.tier.cede_memory();
            (Arc::new(Semaphore::new(bytes_max as usize)), bytes_max)
        });
        let mut permit = pin!(Arc::clone(memory).acquire_many_owned(bytes.min(*bytes_max as usize) as u32));
        loop {
            let uploads = self.uploads.get();
            if let Some(permit) = rt::timeout(MEMORY_STALL, &mut permit).await {
                return Ok(permit.expect("it is never closed"));
            }
            if self.uploads.get() == uploads {
                return Err(Failure::Unprepared("stuck uploads hold their share of QUEEN_TIER_MEMORY_BYTES".into()));
            }
        }
    }

    /// Takes a reserved row, has the helper thread build the content for it, and uploads that.
    async fn put<T: Send + 'static>(
        &self,
        memory: OwnedSemaphorePermit,
        build: impl FnOnce(ObjectId) -> (Vec<u8>, T) + Send + 'static,
    ) -> Result<(Reserved, T), Failure> {
        let late = |what| Box::from(format!("{what} took more than {} s", TIMEOUT.as_secs()));
        let bucket = self.tier.bucket().ok_or_else(|| Failure::Unprepared("QUEEN_TIER_URL is not set".into()))?;
        let row = rt::timeout(TIMEOUT, self.tier.supply().take(Instant::now)).await;
        let row = row.unwrap_or_else(|| Err(late("confirming the bucket's owner and reserving objects")));
        let row = row.map_err(Failure::Unprepared)?;
        let object = row.id();
        let (bytes, built) = rt::offload(move || build(object)).await;
        let reply = bucket.put_direct(&object.to_string(), Bytes::from_owner(Content { bytes, _memory: memory }));
        let outcome = match rt::timeout(TIMEOUT, reply).await {
            Some(outcome) => outcome.map_err(|error| error.to_string().into()),
            None => Err(late("an upload")),
        };
        self.note_upload(outcome.is_err());
        outcome.map(|()| (row, built)).map_err(Failure::Upload)
    }

    fn note_upload(&self, has_failed: bool) {
        self.uploads.set(self.uploads.get() + u64::from(!has_failed));
        let mut recent = self.recent.borrow_mut();
        recent.push_front(has_failed);
        recent.truncate(RECENT_UPLOADS);
    }

    /// Whether at least half of the recent uploads have failed.
    fn is_failing(&self) -> bool {
        let recent = self.recent.borrow();
        2 * recent.iter().filter(|has_failed| **has_failed).count() >= recent.len()
    }

    fn start_probing(self: &Rc<Self>, reason: Box<str>) {
        if self.is_probing.replace(true) {
            return;
        }
        let is_logged = self.logged.admits();
        if is_logged {
            tracing::warn!(target: LOG_TARGET, "direct writes fall back to the database: {reason}");
        }
        self.tier.report().lock().direct.problem = Some(reason);
        rt::spawn_local(probe_until_success(Rc::downgrade(self), is_logged)).detach();
    }

    /// Uploads an object that no commit seals, so the reaper removes it.
    async fn probe(&self) -> Result<(), Failure> {
        self.recent.borrow_mut().clear();
        let memory = self.reserve_memory(PROBE_BYTES).await?;
        self.put(memory, |_| (vec![0; PROBE_BYTES], ())).await.map(drop)
    }
}

async fn probe_until_success(uploader: Weak<Uploader>, is_logged: bool) {
    let mut pause = PROBE_PAUSE_MIN;
    loop {
        rt::sleep(pause).await;
        let Some(uploader) = uploader.upgrade() else { return };
        let problem = uploader.probe().await.err().map(Failure::into_reason);
        uploader.is_probing.set(problem.is_some());
        uploader.tier.report().lock().direct.problem = problem;
        if !uploader.is_probing.get() {
            break;
        }
        pause = PROBE_PAUSE_MAX.min(2 * pause);
    }
    if is_logged {
        tracing::info!(target: LOG_TARGET, "direct writes go to the bucket again");
    }
}
