//! The memory of frames, at an address that direct writes take.
//!
//! A direct write hands the disk a list of pages. So large frames get one of a few buffers on a huge page, which needs
//! no such list and no page faults. In a virtual machine, that has raised the rate of writes of 1 MiB by half.

use std::{
    fmt,
    ops::Range,
    sync::mpsc::{Receiver, Sender, channel},
};

use queen_runtime::{HUGE_PAGE_BYTES, move_to_huge_page};

/// The log has two large batches in commit, and a third may wait for its guards.
const HUGE_BUFFERS_MAX: usize = 3;

/// A smaller frame gains little.
const HUGE_FROM_BYTES: usize = 64 << 10;

/// Bytes whose content is that of their last use.
pub(super) struct Buffer {
    memory: Vec<u8>,
    aligned: Range<usize>,
    /// Where a huge one goes when it is dropped.
    home: Option<Sender<Vec<u8>>>,
}

impl Buffer {
    fn within(memory: Vec<u8>, bytes: usize, alignment: usize, home: Option<Sender<Vec<u8>>>) -> Self {
        let start = memory.as_ptr().addr().wrapping_neg() % alignment;
        Self { memory, aligned: start..start + bytes, home }
    }

    pub(super) fn new(bytes: usize, alignment: usize) -> Self {
        Self::within(vec![0; bytes + alignment], bytes, alignment, None)
    }

    /// Gives it this size at least.
    pub(super) fn extend_with_zeros(&mut self, bytes: usize, alignment: usize) {
        if bytes > self.aligned.len() {
            let shorter = std::mem::replace(self, Self::new(bytes, alignment));
            self.as_mut()[..shorter.aligned.len()].copy_from_slice(shorter.as_ref());
        }
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.memory[self.aligned.clone()]
    }
}

impl AsMut<[u8]> for Buffer {
    fn as_mut(&mut self) -> &mut [u8] {
        &mut self.memory[self.aligned.clone()]
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        if let Some(home) = &self.home {
            let _or_freed = home.send(std::mem::take(&mut self.memory));
        }
    }
}

impl fmt::Debug for Buffer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Buffer").field("len", &self.aligned.len()).finish()
    }
}

/// The buffers on huge pages. Each is made when it is first needed, and stays.
pub(super) struct HugeBuffers {
    /// How many more may be made.
    left: usize,
    home: Sender<Vec<u8>>,
    returned: Receiver<Vec<u8>>,
}

impl HugeBuffers {
    pub(super) fn new(may_keep_any: bool) -> Self {
        let (home, returned) = channel();
        Self { left: if may_keep_any { HUGE_BUFFERS_MAX } else { 0 }, home, returned }
    }

    /// One of them if that suits this size, or else a new buffer.
    pub(super) fn take(&mut self, bytes: usize, alignment: usize) -> Buffer {
        let huge = |memory, bytes| Buffer::within(memory, bytes, HUGE_PAGE_BYTES, Some(self.home.clone()));
        if (HUGE_FROM_BYTES..=HUGE_PAGE_BYTES).contains(&bytes) {
            if let Ok(memory) = self.returned.try_recv() {
                return huge(memory, bytes);
            }
            if self.left > 0 {
                self.left -= 1;
                let mut buffer = huge(vec![0; 2 * HUGE_PAGE_BYTES], HUGE_PAGE_BYTES);
                move_to_huge_page(buffer.as_mut().try_into().expect("it has that size"));
                buffer.aligned.end = buffer.aligned.start + bytes;
                return buffer;
            }
        }
        Buffer::new(bytes, alignment)
    }
}
