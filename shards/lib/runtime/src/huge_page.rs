//! Puts a buffer on a huge page, in a process that otherwise has none.

use rustix::thread::{disable_transparent_huge_pages, transparent_huge_pages_are_disabled};

/// The size and the alignment of a huge page on x86-64, and on most kernels for ARM.
pub const HUGE_PAGE_BYTES: usize = 2 << 20;

/// Since Linux 6.1. The crate `libc` lacks it for some targets.
const MADV_COLLAPSE: libc::c_int = 25;

/// Moves these bytes to a huge page, if they are aligned for one and the kernel has one. This may block for some milliseconds.
pub fn move_to_huge_page(bytes: &mut [u8; HUGE_PAGE_BYTES]) {
    // Touch one page first: the kernel skips a range that has none in use.
    bytes[0] = std::hint::black_box(bytes[0]);
    let were_disabled =
        transparent_huge_pages_are_disabled() == Ok(true) && disable_transparent_huge_pages(false).is_ok();
    // SAFETY: the range is that of `bytes`, whose address and content stay as they are.
    unsafe { libc::madvise(bytes.as_mut_ptr().cast(), HUGE_PAGE_BYTES, MADV_COLLAPSE) };
    if were_disabled {
        let _as_before = disable_transparent_huge_pages(true);
    }
}
