//! A thread of the embedded store, and the channel to it.

use std::{
    io,
    sync::mpsc::{Receiver, Sender, channel},
    thread,
    thread::JoinHandle,
};

/// Half of the default, because `RLIMIT_DATA` counts all of it.
const STACK_BYTES: usize = 1 << 20;

/// A thread and the channel to it. Dropping it waits for the thread, which ends when all senders are gone.
pub(crate) struct Worker<J> {
    /// `None` only during the drop, which ends the thread.
    jobs: Option<Sender<J>>,
    thread: Option<JoinHandle<()>>,
}

impl<J: Send + 'static> Worker<J> {
    pub(crate) fn start(name: &str, body: impl FnOnce(Receiver<J>) + Send + 'static) -> io::Result<Self> {
        let (jobs, incoming) = channel();
        let thread = thread::Builder::new().name(name.into()).stack_size(STACK_BYTES).spawn(move || {
            queen_runtime::become_helper();
            body(incoming);
        })?;
        Ok(Self { jobs: Some(jobs), thread: Some(thread) })
    }

    pub(crate) fn send(&self, job: J) {
        // Sending fails only if the thread has panicked, and a panic ends the process.
        let _sent = self.sender().send(job);
    }

    /// The channel, for other threads. They have to end first.
    pub(crate) fn sender(&self) -> &Sender<J> {
        self.jobs.as_ref().expect("only drop takes it")
    }
}

impl<J> Drop for Worker<J> {
    fn drop(&mut self) {
        drop(self.jobs.take());
        if let Some(thread) = self.thread.take() {
            // The panic hook has reported a panic of the thread already.
            let _ = thread.join();
        }
    }
}
