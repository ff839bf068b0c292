//! The thread that gives the space of removed files back, [in steps](crate::disk::steps).
//!
//! Each step also frees twice what has been written since the last one, so it keeps up with any load. When the disk fills up
//! or the store closes, all is freed at once.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        mpsc::{Receiver, RecvTimeoutError},
    },
};

use super::writers::Writers;
use crate::{
    disk::steps::{FREEING_PAUSE, Remains, STEP_BYTES},
    threads::worker::Worker,
};

/// The most files that it keeps open.
const FILES_MAX: usize = 16;

/// With less free space than this, it does not take its time.
const ROOM_BYTES_MIN: u64 = 1 << 30;

/// A file, and what counts it.
type Counted = (Remains, Arc<()>);

/// The handle of the thread, which starts with the first file.
#[derive(Default)]
pub(super) struct Shrinker {
    worker: Option<Worker<Counted>>,
    counter: Arc<()>,
}

impl Shrinker {
    /// How many more files it takes now.
    pub(super) fn room(&self) -> usize {
        FILES_MAX + 1 - Arc::strong_count(&self.counter)
    }

    /// Frees a file that has been removed. Without space on the disk, or without a thread, that is done at once.
    pub(super) fn free(&mut self, remains: Remains, writers: &Writers) {
        if !writers.status().has_room_for(ROOM_BYTES_MIN) {
            return;
        }
        let writers = writers.clone();
        let start = || Worker::start("queen-free", move |incoming| serve(&incoming, &writers)).ok();
        self.worker = self.worker.take().or_else(start);
        if let Some(worker) = &self.worker {
            worker.send((remains, Arc::clone(&self.counter)));
        }
    }
}

fn serve(incoming: &Receiver<Counted>, writers: &Writers) {
    let status = writers.status();
    while let Ok(first) = incoming.recv() {
        let mut files = VecDeque::from([first]);
        status.take_written_bytes();
        while !files.is_empty() && status.has_room_for(ROOM_BYTES_MIN) {
            match incoming.recv_timeout(FREEING_PAUSE) {
                Ok(file) => files.push_back(file),
                Err(RecvTimeoutError::Timeout) => free_step(&mut files, status.take_written_bytes()),
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
        drop(files);
        writers.note_freed();
    }
}

fn free_step(files: &mut VecDeque<Counted>, written_bytes: u64) {
    files.pop_front_if(|(file, _)| !file.shrink(STEP_BYTES + 2 * written_bytes));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_frees_a_mib_and_twice_what_was_written() {
        for (written_bytes, steps) in [(0, 30), (STEP_BYTES, 10)] {
            let named = tempfile::NamedTempFile::new().unwrap();
            named.as_file().set_len(30 * STEP_BYTES).unwrap();
            let mut files = VecDeque::from([(Remains::of(named.path()).unwrap(), Arc::default())]);
            drop(named);
            (1..steps).for_each(|_| free_step(&mut files, written_bytes));
            assert_eq!(files.len(), 1);
            free_step(&mut files, written_bytes);
            assert!(files.is_empty());
        }
    }
}
