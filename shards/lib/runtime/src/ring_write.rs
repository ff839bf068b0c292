//! Synced writes to a file through the executor's ring, for which no thread has to wait.

use std::{
    fs::File,
    io,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Poll, Waker},
};

use crate::backend;

/// A write with `RWF_DSYNC`. The ring shares its file and its buffer until it has ended, also if this is dropped.
pub struct RingWrite(Arc<Request>);

#[cfg_attr(feature = "glommio", expect(dead_code, reason = "glommio's rings take no such writes"))]
pub(crate) struct Request {
    pub(crate) file: Arc<File>,
    pub(crate) buffer: Arc<dyn AsRef<[u8]> + Send + Sync>,
    pub(crate) len: usize,
    pub(crate) at: u64,
    progress: Mutex<Progress>,
}

#[derive(Default)]
struct Progress {
    /// What the kernel has returned.
    result: Option<i32>,
    waker: Option<Waker>,
}

impl RingWrite {
    /// Whether this thread is an executor whose ring takes writes.
    #[must_use]
    pub fn is_possible() -> bool {
        backend::has_ring()
    }

    /// Starts to write the first `len` bytes of a buffer to this position of a file. If that is not [possible](Self::is_possible), the write
    /// ends with `ECANCELED`, as one does for which the kernel cannot start a worker.
    #[must_use]
    pub fn start(file: Arc<File>, buffer: Arc<dyn AsRef<[u8]> + Send + Sync>, len: usize, at: u64) -> Self {
        let request = Arc::new(Request { file, buffer, len, at, progress: Mutex::default() });
        if !backend::start_write(&request) {
            request.complete(-libc::ECANCELED);
        }
        Self(request)
    }

    /// Ready with the number of bytes that are written and synced.
    pub fn poll(&self, waker: &Waker) -> Poll<io::Result<usize>> {
        let mut progress = self.0.lock();
        let Some(result) = progress.result else {
            progress.waker.get_or_insert_with(|| waker.clone()).clone_from(waker);
            return Poll::Pending;
        };
        Poll::Ready(usize::try_from(result).map_err(|_| io::Error::from_raw_os_error(-result)))
    }
}

impl Request {
    /// Returns who has to be woken.
    pub(crate) fn complete(&self, result: i32) -> Option<Waker> {
        let mut progress = self.lock();
        progress.result = Some(result);
        progress.waker.take()
    }

    /// Only the executor's thread takes the lock. It is there so that the owner of a write can move to that thread.
    fn lock(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
