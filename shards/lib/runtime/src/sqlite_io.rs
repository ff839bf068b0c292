//! Charges SQLite's reads and writes to the [budget](queen_coop). A checkpoint or a commit moves thousands of pages without
//! a callback of its own, and its thread would keep a shared core for all of them.

use std::{
    cell::Cell,
    ffi::{c_int, c_void},
    mem,
    os::fd::BorrowedFd,
    ptr,
    sync::Once,
};

const PAGE_UNITS: usize = 4;

type Transfer = unsafe extern "C" fn(c_int, *mut c_void, usize, i64) -> isize;

thread_local! {
    static WRITTEN_BYTES: Cell<usize> = const { Cell::new(0) };
}

/// What SQLite has written on this thread since the last call.
#[must_use]
pub fn take_sqlite_written_bytes() -> usize {
    WRITTEN_BYTES.take()
}

/// Makes SQLite charge the I/O of [helpers](crate::become_helper), and wait out freezes of the file system in a system call.
/// Call it before the process opens its first database.
pub fn install_sqlite_hooks() {
    static DONE: Once = Once::new();
    DONE.call_once(|| {
        // SAFETY: the default VFS lives for ever, and no connection uses it yet.
        if let Some(vfs) = unsafe { libsqlite3_sys::sqlite3_vfs_find(ptr::null()).as_mut() } {
            crate::sqlite_freeze::install(vfs);
        }
        for (name, call) in [(c"pread64", read as Transfer), (c"pwrite64", write), (c"pread", read), (c"pwrite", write)]
        {
            // SAFETY: the default VFS lives for ever, and no connection uses its table of system calls yet. SQLite casts each
            // entry back to the type of the call with that name. It is built with offsets of 64 bits.
            unsafe {
                let vfs = libsqlite3_sys::sqlite3_vfs_find(ptr::null());
                if let Some(replace) = vfs.as_ref().and_then(|vfs| vfs.xSetSystemCall) {
                    replace(vfs, name.as_ptr(), Some(mem::transmute::<Transfer, unsafe extern "C" fn()>(call)));
                }
            }
        }
    });
}

unsafe extern "C" fn read(fd: c_int, buffer: *mut c_void, bytes: usize, offset: i64) -> isize {
    spend();
    // SAFETY: the caller's promises are passed on.
    unsafe { libc::pread64(fd, buffer, bytes, offset) }
}

unsafe extern "C" fn write(fd: c_int, buffer: *mut c_void, bytes: usize, offset: i64) -> isize {
    if bytes == 0 {
        // An empty write only waits for a thaw. It is not charged, since the thread must not lose its core here.
        // SAFETY: SQLite keeps the descriptor open during the call.
        let _or_read_only = rustix::io::pwrite(unsafe { BorrowedFd::borrow_raw(fd) }, &[], 0);
        return 0;
    }
    spend();
    WRITTEN_BYTES.set(WRITTEN_BYTES.get().saturating_add(bytes));
    // SAFETY: the caller's promises are passed on.
    unsafe { libc::pwrite64(fd, buffer, bytes, offset) }
}

/// It comes before the call, whose `errno` has to stay.
fn spend() {
    if crate::helper::is_helper() {
        queen_coop::spend(PAGE_UNITS);
    }
}
