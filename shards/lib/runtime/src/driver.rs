//! Which runtime and which driver the executors of this process use, and why one got no ring.

use std::{fmt, fs, io, sync::OnceLock};

use rustix::io::Errno;

/// The file that says whether io_uring is switched off: 0 for no, 1 for unprivileged processes, 2 for all.
const IO_URING_DISABLED: &str = "/proc/sys/kernel/io_uring_disabled";

static CHOICE: OnceLock<DriverChoice> = OnceLock::new();

/// Set by the first executor that falls back to epoll.
static FALLBACK_CAUSE: OnceLock<NoRing> = OnceLock::new();

/// What executors, timers and sockets are built on. [`RUNTIME`](crate::RUNTIME) is the one of this build.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Runtime {
    /// This crate's own.
    Native,
    /// glommio, with the feature of that name.
    Glommio,
}

impl Runtime {
    /// Whether it can run without io_uring.
    #[must_use]
    pub fn has_epoll(self) -> bool {
        self == Self::Native
    }

    /// What follows a version or a driver to name the runtime: nothing for the default one.
    #[must_use]
    pub fn suffix(self) -> &'static str {
        match self {
            Self::Native => "",
            Self::Glommio => " on glommio",
        }
    }
}

impl fmt::Display for Runtime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Native => "native",
            Self::Glommio => "glommio",
        })
    }
}

/// What an executor waits for events with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Driver {
    /// io_uring, which needs fewer system calls.
    IoUring,
    /// epoll, which every machine allows.
    Epoll,
}

impl fmt::Display for Driver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        DriverChoice::Only(*self).fmt(f)
    }
}

/// The driver that a user asks for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DriverChoice {
    /// io_uring. From the first executor on that gets no ring, epoll, if the runtime has it.
    #[default]
    Auto,
    /// This one, or no executor.
    Only(Driver),
}

impl DriverChoice {
    /// The names, to be read after "must be".
    pub const EXPECTED: &str = "one of auto, io_uring, epoll";

    const NAMES: [(&str, Self); 3] =
        [("auto", Self::Auto), ("io_uring", Self::Only(Driver::IoUring)), ("epoll", Self::Only(Driver::Epoll))];

    /// The choice with this name, in any letter case.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::NAMES.iter().find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|&(_, choice)| choice)
    }
}

impl fmt::Display for DriverChoice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(Self::NAMES.iter().find(|(_, choice)| choice == self).expect("every choice has a name").0)
    }
}

/// When the kernel delivers completions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RingForm {
    /// When the thread asks for them, if the kernel can do that: from Linux 6.1 on.
    #[default]
    Newest,
    /// At once, which interrupts the thread. Available from Linux 5.13 on.
    Interrupting,
}

/// Why no ring can be had, with the remedy.
#[derive(Debug, thiserror::Error)]
pub enum NoRing {
    /// The kernel's io_uring lacks what the runtime needs.
    #[error("this kernel's io_uring is too old: upgrade to Linux 5.13 or newer")]
    Kernel,
    /// io_uring is switched off.
    #[error(
        "io_uring is switched off (kernel.io_uring_disabled = {level}): run `sysctl kernel.io_uring_disabled=0` as root"
    )]
    Disabled {
        /// The sysctl's value.
        level: u8,
    },
    /// Kernels from 6.14 on count rings as locked memory, unless the process may lock any amount.
    #[error(
        "too little memory may be locked for io_uring: raise `ulimit -l` (LimitMEMLOCK= in a systemd unit, `docker run --ulimit memlock=`)"
    )]
    LockedMemory,
    /// io_uring is refused, usually by the filter of a container.
    #[error(
        "io_uring is refused ({0}): in a container, start it with `docker run --security-opt seccomp=unconfined` or a seccomp profile that allows io_uring_setup, io_uring_enter and io_uring_register"
    )]
    Refused(io::Error),
}

impl NoRing {
    /// Explains the error with which a ring was refused.
    #[must_use]
    pub fn of(error: io::Error) -> Self {
        Self::given_sysctl(error, fs::read_to_string(IO_URING_DISABLED).ok().as_deref())
    }

    fn given_sysctl(error: io::Error, disabled: Option<&str>) -> Self {
        match (Errno::from_io_error(&error), disabled.and_then(|text| text.trim().parse().ok())) {
            (None, _) if error.kind() == io::ErrorKind::Unsupported => Self::Kernel,
            (Some(Errno::NOMEM), _) => Self::LockedMemory,
            (Some(Errno::PERM), Some(level @ 1..)) => Self::Disabled { level },
            _ => Self::Refused(error),
        }
    }
}

/// Chooses the driver of this process's executors. Without a call it is [`DriverChoice::Auto`].
///
/// # Panics
///
/// When it was called before.
pub fn choose_driver(choice: DriverChoice) {
    CHOICE.set(choice).expect("a process chooses its driver once");
}

/// The driver of this process: what the next executor starts with.
#[must_use]
pub fn driver() -> Driver {
    match CHOICE.get().copied().unwrap_or_default() {
        DriverChoice::Only(driver) => driver,
        DriverChoice::Auto if FALLBACK_CAUSE.get().is_some() => Driver::Epoll,
        DriverChoice::Auto => Driver::IoUring,
    }
}

/// Why this process has fallen back to epoll, if it has. The answer is final once all its executors have started.
#[must_use]
pub fn fallback_cause() -> Option<&'static NoRing> {
    FALLBACK_CAUSE.get()
}

/// Switches this process to epoll because a ring was refused with `error`. Returns the error if io_uring was demanded,
/// or the runtime has nothing else.
pub(crate) fn fall_back(error: io::Error) -> io::Result<()> {
    if !crate::RUNTIME.has_epoll() || CHOICE.get().is_some_and(|&choice| choice != DriverChoice::Auto) {
        return Err(error);
    }
    FALLBACK_CAUSE.get_or_init(|| NoRing::of(error));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_ring_is_explained_with_its_remedy() {
        let text = |error: Errno, disabled| NoRing::given_sysctl(error.into(), disabled).to_string();
        assert!(text(Errno::PERM, Some("2\n")).contains("sysctl kernel.io_uring_disabled=0"));
        assert!(text(Errno::PERM, Some("0\n")).contains("--security-opt"));
        assert!(text(Errno::NOSYS, None).contains("--security-opt"));
        assert!(text(Errno::NOMEM, Some("1\n")).contains("ulimit -l"));
        assert!(NoRing::of(io::ErrorKind::Unsupported.into()).to_string().contains("Linux 5.13"));
    }
}
