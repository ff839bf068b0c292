//! The program's allocator: mimalloc, which maps little more than what is in use if the process has an `RLIMIT_DATA`.
//!
//! That limit counts every private mapping that can be written to, touched or not. By default mimalloc maps arenas of a GiB,
//! or of 128 MiB if that is refused, and never unmaps them. A large block then finds no room although most of the memory is
//! free. So under that limit arenas become writable piece by piece, and large blocks get mappings of their own.
//!
//! mimalloc could make those mappings, but it takes a new address for each, and keeps a KiB for good to look it up.

use std::{
    alloc::{GlobalAlloc, Layout},
    ptr,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
};

use libmimalloc_sys::{mi_option_arena_eager_commit, mi_option_page_commit_on_demand};
use mimalloc::MiMalloc;
use rustix::{
    mm::{self, MapFlags, MremapFlags, ProtFlags},
    process::{Resource, getrlimit},
};

/// Blocks up to this size are always mimalloc's.
const SMALL_BYTES_MAX: usize = 32 * 1024;
/// So many of the smallest mappings fill the limit. The kernel allows twice as many by default.
const MAPPINGS_MAX: u64 = 32 * 1024;
/// No machine has smaller pages.
const MAPPING_ALIGN: usize = 4096;

/// Larger blocks get mappings of their own. It is set before the first allocation, and stays.
static POOLED_BYTES_MAX: AtomicUsize = AtomicUsize::new(usize::MAX);

/// The standard library allocates before `main`, and the first allocation maps the first arena. So the loader calls this.
#[used]
// SAFETY: the section holds pointers to C functions, and this one needs nothing that is set up later.
#[unsafe(link_section = ".init_array")]
static FIT_TO_LIMIT: extern "C" fn() = fit_to_limit;

extern "C" fn fit_to_limit() {
    if let Some(limit_bytes) = getrlimit(Resource::Data).current {
        POOLED_BYTES_MAX.store(usize::try_from(limit_bytes / MAPPINGS_MAX).unwrap_or(usize::MAX), Relaxed);
        for (option, value) in [(mi_option_arena_eager_commit, 0), (mi_option_page_commit_on_demand, 1)] {
            // SAFETY: the option exists. Options are plain numbers, and every block remembers how it was mapped, so
            // they may change at any time.
            unsafe { libmimalloc_sys::mi_option_set(option, value) };
        }
    }
}

/// Whether the process has that limit. Unused capacity then counts, and a large block grows without being copied.
pub fn has_data_limit() -> bool {
    POOLED_BYTES_MAX.load(Relaxed) != usize::MAX
}

/// For `#[global_allocator]`.
#[derive(Debug)]
pub struct Allocator;

#[inline]
fn has_own_mapping(bytes: usize, align: usize) -> bool {
    bytes > SMALL_BYTES_MAX && bytes > POOLED_BYTES_MAX.load(Relaxed) && align <= MAPPING_ALIGN
}

/// Zeroed memory, or null.
#[cold]
fn map(bytes: usize) -> *mut u8 {
    // SAFETY: the kernel chooses an address that is not in use.
    unsafe { mm::mmap_anonymous(ptr::null_mut(), bytes, ProtFlags::READ | ProtFlags::WRITE, MapFlags::PRIVATE) }
        .map_or(ptr::null_mut(), <*mut _>::cast)
}

// SAFETY: a block's layout alone says where it is from, so it is resized and freed there. A mapping is aligned to a page.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if has_own_mapping(layout.size(), layout.align()) {
            return map(layout.size());
        }
        // SAFETY: the caller's promises are passed on.
        unsafe { MiMalloc.alloc(layout) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        if has_own_mapping(layout.size(), layout.align()) {
            return map(layout.size());
        }
        // SAFETY: the caller's promises are passed on.
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        if has_own_mapping(layout.size(), layout.align()) {
            // SAFETY: the block is a mapping of this size, and its owner is done with it.
            let _stays_mapped = unsafe { mm::munmap(block.cast(), layout.size()) };
        } else {
            // SAFETY: the block is mimalloc's.
            unsafe { MiMalloc.dealloc(block, layout) }
        }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_bytes: usize) -> *mut u8 {
        let (bytes, align) = (layout.size(), layout.align());
        match (has_own_mapping(bytes, align), has_own_mapping(new_bytes, align)) {
            // SAFETY: the block is mimalloc's.
            (false, false) => unsafe { MiMalloc.realloc(block, layout, new_bytes) },
            // SAFETY: the block is a mapping of this size. It stays as it is if this fails.
            (true, true) => unsafe { mm::mremap(block.cast(), bytes, new_bytes, MremapFlags::MAYMOVE) }
                .map_or(ptr::null_mut(), <*mut _>::cast),
            // SAFETY: the caller promises that the new size makes a layout. Both blocks hold the bytes that are copied.
            _ => unsafe {
                let new = self.alloc(Layout::from_size_align_unchecked(new_bytes, align));
                if !new.is_null() {
                    ptr::copy_nonoverlapping(block, new, bytes.min(new_bytes));
                    self.dealloc(block, layout);
                }
                new
            },
        }
    }
}
