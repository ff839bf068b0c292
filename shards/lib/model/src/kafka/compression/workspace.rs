//! The memory of the decoders: a small part for each thread, and a large one for one thread at a time.

use std::{
    cell::Cell,
    sync::{Mutex, MutexGuard, PoisonError},
};

use zstd::zstd_safe::DCtx;

/// The largest buffer and the largest window that a thread keeps. Quick scans stay far below.
const KEPT_BYTES_MAX: usize = 2 * 1024 * 1024;

/// Held by the thread that needs more, so that the memory for large batches does not grow with the number of threads.
static LARGE_TURN: Mutex<()> = Mutex::new(());

thread_local! {
    static KEPT: Cell<Workspace> = Cell::default();
}

/// What a decoder needs besides its input.
#[derive(Default)]
pub(super) struct Workspace {
    buffer: Vec<u8>,
    zstd: Option<DCtx<'static>>,
    /// The last field, so that the memory is freed before the next thread gets its turn.
    turn: Option<MutexGuard<'static, ()>>,
}

impl Workspace {
    /// Lends this thread's workspace.
    pub(super) fn with<T>(work: impl FnOnce(&mut Self) -> T) -> T {
        let mut workspace = KEPT.take();
        let result = work(&mut workspace);
        if workspace.turn.is_none() {
            KEPT.set(workspace);
        }
        result
    }

    /// The size of the buffer that is there already.
    pub(super) fn buffer_bytes(&self) -> usize {
        self.buffer.len()
    }

    /// A buffer of this size, with any content.
    pub(super) fn buffer(&mut self, bytes: usize) -> &mut [u8] {
        if self.buffer.len() < bytes {
            self.wait_for_memory(bytes);
            self.buffer = vec![0; bytes];
        }
        &mut self.buffer[..bytes]
    }

    /// A context that may allocate a window of this size, and a buffer for its output.
    pub(super) fn zstd(&mut self, window_bytes: usize) -> (&mut DCtx<'static>, &mut [u8]) {
        self.wait_for_memory(window_bytes);
        self.buffer(super::PIECE_BYTES);
        (self.zstd.get_or_insert_with(DCtx::create), &mut self.buffer[..super::PIECE_BYTES])
    }

    fn wait_for_memory(&mut self, bytes: usize) {
        if bytes > KEPT_BYTES_MAX && self.turn.is_none() {
            self.turn = Some(LARGE_TURN.lock().unwrap_or_else(PoisonError::into_inner));
        }
    }

    #[cfg(test)]
    pub(super) fn memory_bytes(&self) -> usize {
        self.buffer.len() + self.zstd.as_ref().map_or(0, DCtx::sizeof)
    }
}
