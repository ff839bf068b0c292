//! Makes SQLite wait for a frozen file system in a system call, not in a page fault.
//!
//! SQLite writes the index of its write-ahead log through a mapping. On older kernels, such as 6.1, a page fault that waits holds the
//! lock of the whole address space. The next `mmap` queues behind it, and behind that every page fault of the data shards.
//!
//! The index is only written under an exclusive lock, and a freeze stops system calls some milliseconds before page faults. So a
//! thread writes zero bytes after it has taken such a lock, and after each sync, during which a freeze may have begun.

use std::{ffi::c_int, sync::OnceLock};

use libsqlite3_sys::{
    SQLITE_OK, SQLITE_OPEN_MAIN_DB, SQLITE_OPEN_WAL, SQLITE_SHM_EXCLUSIVE, SQLITE_SHM_LOCK, sqlite3_file,
    sqlite3_filename, sqlite3_io_methods, sqlite3_vfs,
};

type Open = unsafe extern "C" fn(*mut sqlite3_vfs, sqlite3_filename, *mut sqlite3_file, c_int, *mut c_int) -> c_int;

/// A file points to the first table, and so to both.
#[repr(C)]
struct Methods {
    wrapped: sqlite3_io_methods,
    original: &'static sqlite3_io_methods,
}

static OPEN: OnceLock<Open> = OnceLock::new();
static OF_DATABASE: OnceLock<Methods> = OnceLock::new();
static OF_LOG: OnceLock<Methods> = OnceLock::new();

/// Wraps the files that SQLite's own VFS opens from now on.
pub(crate) fn install(vfs: &mut sqlite3_vfs) {
    OPEN.get_or_init(|| vfs.xOpen.expect("a VFS opens files"));
    vfs.xOpen = Some(open);
}

unsafe extern "C" fn open(
    vfs: *mut sqlite3_vfs,
    name: sqlite3_filename,
    file: *mut sqlite3_file,
    flags: c_int,
    out_flags: *mut c_int,
) -> c_int {
    // SAFETY: the caller's promises are passed on. An open file of SQLite's own VFS points to a static table.
    unsafe {
        let result = OPEN.get().expect("it is installed")(vfs, name, file, flags, out_flags);
        if result == SQLITE_OK && flags & (SQLITE_OPEN_MAIN_DB | SQLITE_OPEN_WAL) != 0 {
            let (slot, original) =
                (if flags & SQLITE_OPEN_WAL == 0 { &OF_DATABASE } else { &OF_LOG }, &*(*file).pMethods);
            let wrapped = sqlite3_io_methods { xSync: Some(sync), xShmLock: Some(lock_index), ..*original };
            let methods = slot.get_or_init(|| Methods { wrapped, original });
            if std::ptr::eq(methods.original, original) {
                (*file).pMethods = std::ptr::from_ref(methods).cast();
            }
        }
        result
    }
}

unsafe extern "C" fn sync(file: *mut sqlite3_file, flags: c_int) -> c_int {
    // SAFETY: only files that `open` has wrapped come here, and the caller's promises are passed on.
    unsafe { then_wait_for_thaw(file, true, |original| original.xSync.expect("a file can be synced")(file, flags)) }
}

unsafe extern "C" fn lock_index(file: *mut sqlite3_file, first: c_int, count: c_int, flags: c_int) -> c_int {
    let may_write = flags == SQLITE_SHM_LOCK | SQLITE_SHM_EXCLUSIVE;
    // SAFETY: as in `sync`.
    unsafe {
        then_wait_for_thaw(file, may_write, |original| {
            original.xShmLock.expect("it has an index")(file, first, count, flags)
        })
    }
}

/// Runs `call`. If that succeeds and the thread `may_write` the index next, waits while the file system is frozen.
///
/// # Safety
/// The file is open, and `open` has wrapped it.
unsafe fn then_wait_for_thaw(
    file: *mut sqlite3_file,
    may_write: bool,
    call: impl FnOnce(&sqlite3_io_methods) -> c_int,
) -> c_int {
    // SAFETY: such a file points to a static `Methods`. A write of no bytes reads no memory.
    unsafe {
        let original = (*(*file).pMethods.cast::<Methods>()).original;
        let result = call(original);
        if result == SQLITE_OK && may_write {
            original.xWrite.expect("a file can be written")(file, c"".as_ptr().cast(), 0, 0);
        }
        result
    }
}
