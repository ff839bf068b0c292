//! A write to a mapped file raises SIGBUS if its disk has no space for it. This handles that signal: it makes space by removing
//! a spare file and repeats the write for two seconds. Then it ends the process with a message, instead of a core dump.

use std::{
    ffi::{CString, c_int, c_void},
    mem,
    os::unix::ffi::OsStrExt as _,
    path::Path,
    ptr,
    sync::{
        OnceLock,
        atomic::{AtomicU32, Ordering},
    },
};

/// A file system may take a moment to free the space of a file.
const RETRY_AFTER_MS: c_int = 100;
const FAILURES_MAX: u32 = 20;

struct Guard {
    spare_file: Option<CString>,
    last_words: String,
}

static GUARD: OnceLock<Guard> = OnceLock::new();
static FAILURES: AtomicU32 = AtomicU32::new(0);

/// Installs the handler. Only the first call of a process has an effect.
pub fn guard(spare_file: Option<&Path>, last_words: String) {
    let spare_file = spare_file.and_then(|path| CString::new(path.as_os_str().as_bytes()).ok());
    if GUARD.set(Guard { spare_file, last_words }).is_ok() {
        // SAFETY: all zeros are a valid `sigaction`, and the handler has the signature that `SA_SIGINFO` calls for.
        unsafe {
            let mut action: libc::sigaction = mem::zeroed();
            action.sa_sigaction = on_signal as extern "C" fn(c_int, *mut libc::siginfo_t, *mut c_void) as usize;
            action.sa_flags = libc::SA_SIGINFO;
            libc::sigaction(libc::SIGBUS, &raw const action, ptr::null_mut());
        }
    }
}

/// Whether a write has failed since the last call, so that the spare file is gone. Later failures get their two seconds anew.
pub fn take_failure() -> bool {
    FAILURES.load(Ordering::Relaxed) > 0 && FAILURES.swap(0, Ordering::Relaxed) > 0
}

/// The write is repeated when this returns.
extern "C" fn on_signal(signal: c_int, info: *mut libc::siginfo_t, _context: *mut c_void) {
    // SAFETY: the kernel passes a valid `info`. All these calls are allowed in a signal handler, and their pointers lead into
    // `GUARD`, which never changes once it is set. `errno` belongs to this thread.
    unsafe {
        let Some(guard) = GUARD.get().filter(|_| (*info).si_code == libc::BUS_ADRERR) else {
            libc::signal(signal, libc::SIG_DFL);
            libc::raise(signal);
            return;
        };
        if FAILURES.fetch_add(1, Ordering::Relaxed) >= FAILURES_MAX {
            libc::write(libc::STDERR_FILENO, guard.last_words.as_ptr().cast(), guard.last_words.len());
            libc::_exit(1);
        }
        let errno = *libc::__errno_location();
        if let Some(spare_file) = &guard.spare_file {
            libc::unlink(spare_file.as_ptr());
        }
        libc::poll(ptr::null_mut(), 0, RETRY_AFTER_MS);
        *libc::__errno_location() = errno;
    }
}
