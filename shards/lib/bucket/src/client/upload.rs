//! The body of a request, as a connection takes it: in bursts, and at its pace.

use std::{
    convert::Infallible,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, Weak},
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use tokio::time::{Instant, Sleep, sleep};

use super::bursts::{Bursts, Pause};

/// The content of one attempt.
///
/// A stalled connection outlives its attempt by seconds, and must not keep the memory of a whole object meanwhile. So it only
/// gets copies of single bursts.
pub(super) struct Source(Arc<Mutex<Progress>>);

struct Progress {
    bursts: Bursts,
    moved_at: Instant,
}

impl Source {
    pub(super) fn new(parts: Vec<Bytes>) -> Self {
        Self(Arc::new(Mutex::new(Progress { bursts: Bursts::new(parts), moved_at: Instant::now() })))
    }

    pub(super) fn upload(&self, Pause(pause): Pause) -> Upload {
        Upload { source: Arc::downgrade(&self.0), left_bytes: lock(&self.0).bursts.left_bytes(), pause, timer: None }
    }

    /// When the connection last asked for a burst, which it does when it has room.
    pub(super) fn moved_at(&self) -> Instant {
        lock(&self.0).moved_at
    }
}

fn lock(progress: &Mutex<Progress>) -> MutexGuard<'_, Progress> {
    progress.lock().expect("nothing panics with it")
}

/// If its [`Source`] is dropped, it ends short of its length, which closes the connection.
pub(super) struct Upload {
    source: Weak<Mutex<Progress>>,
    left_bytes: u64,
    pause: Duration,
    timer: Option<Pin<Box<Sleep>>>,
}

impl Body for Upload {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if let Some(timer) = &mut self.timer {
            ready!(timer.as_mut().poll(cx));
        }
        let Some(source) = self.source.upgrade() else { return Poll::Ready(None) };
        let mut progress = lock(&source);
        let burst = progress.bursts.next();
        (self.left_bytes, progress.moved_at) = (progress.bursts.left_bytes(), Instant::now());
        self.timer = (!self.is_end_stream() && !self.pause.is_zero()).then(|| Box::pin(sleep(self.pause)));
        Poll::Ready(burst.map(|burst| Ok(Frame::data(Bytes::copy_from_slice(&burst)))))
    }

    fn is_end_stream(&self) -> bool {
        self.left_bytes == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.left_bytes)
    }
}
