//! The thread that has the keeper's [`Replica`]. The shard's own helper will not do: commits wait for what that one encodes.

use std::{io, thread};

use crossbeam_channel::{Sender, unbounded};
use futures_channel::oneshot;
use queen_runtime as rt;

use super::replica::Replica;

type Job = Box<dyn FnOnce(&mut Replica) + Send>;

/// The handle of the thread, which ends with it.
pub(super) struct Worker(Sender<Job>);

impl Worker {
    pub(super) fn start() -> io::Result<Self> {
        let (sender, jobs) = unbounded::<Job>();
        thread::Builder::new().name("queen-users".into()).spawn(move || {
            rt::become_helper();
            let mut replica = Replica::default();
            jobs.into_iter().for_each(|job| job(&mut replica));
        })?;
        Ok(Self(sender))
    }

    /// Runs `work` there. The keeper waits for each job, so they do not pile up.
    pub(super) async fn run<T: Send + 'static>(&self, work: impl FnOnce(&mut Replica) -> T + Send + 'static) -> T {
        let (reply, replied) = oneshot::channel();
        self.0.send(Box::new(move |replica| drop(reply.send(work(replica))))).expect("it runs while it has a handle");
        replied.await.expect("a panic there ends the process")
    }
}
