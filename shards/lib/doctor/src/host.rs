//! The files of a host, from a directory or from a recording. Whatever is read from a directory is recorded.
//!
//! Of a file with many subjects only the line that is asked for is kept, so that a recording can be published.

use std::{
    cell::RefCell,
    collections::BTreeSet,
    fmt::Display,
    fs::{self, File},
    io::{self, Read as _},
    os::unix::fs::{FileTypeExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    str::FromStr,
};

use queen_fabric::placement::CpuList;

use crate::{
    cpus::{self, Cpus},
    recording::{Recording, is_plain},
};

/// The longest file is `/proc/interrupts`, with 11 bytes for each pair of CPU and interrupt.
const FILE_BYTES_MAX: u64 = 32 << 20;

/// A machine, as the broker's process sees it.
#[derive(Debug)]
pub struct Host {
    /// Where `sys` and `proc` are. `None` if there is only the recording.
    root: Option<PathBuf>,
    /// The process that `/proc/self` stands for, if it is not this one.
    pid: Option<u32>,
    known: RefCell<Recording>,
}

/// Something that a check needs and cannot have. The text says what, and why not.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Unreadable(pub(crate) String);

impl Host {
    /// The host whose `sys`, `proc`, `dev` and `etc` are in `root`. With a `pid`, `/proc/self` is that process.
    #[must_use]
    pub fn below(root: &Path, pid: Option<u32>) -> Self {
        Self { root: Some(root.to_owned()), pid, known: RefCell::default() }
    }

    /// The host of a recording.
    #[must_use]
    pub fn recorded(recording: Recording) -> Self {
        Self { root: None, pid: None, known: RefCell::new(recording) }
    }

    /// All that was read and noted so far.
    #[must_use]
    pub fn into_recording(self) -> Recording {
        self.known.into_inner()
    }

    /// Notes one of the [`facts`](crate::facts).
    pub fn note(&self, name: &str, value: impl Display) {
        self.known.borrow_mut().append(name, &value.to_string());
    }

    /// One of the [`facts`](crate::facts), if it was noted.
    #[must_use]
    pub fn fact(&self, name: &str) -> Option<String> {
        self.known.borrow().file(name)
    }

    /// The CPUs that the process may run on, or else all that are online.
    ///
    /// # Errors
    /// If neither can be read.
    pub fn allowed_cpus(&self) -> Result<CpuList, Unreadable> {
        let online = format!("{}/online", cpus::CPU_DIR);
        let list = self.field("/proc/self/status", "Cpus_allowed_list:").or_else(|_| self.read(&online))?;
        let mut allowed = cpus::parse(&list);
        // The mask of a process may have CPUs that could be plugged in.
        if let Ok(online) = self.cpus(&online) {
            allowed.retain(|cpu| online.contains(cpu));
        }
        CpuList::from_cpus(allowed).ok_or_else(|| Unreadable("no CPU is online".to_owned()))
    }

    /// The running broker that is examined, if one is named.
    pub(crate) fn pid(&self) -> Option<u32> {
        self.pid
    }

    /// The text of a file.
    pub(crate) fn read(&self, path: &str) -> Result<String, Unreadable> {
        if self.fact(path).is_none() {
            self.note(path, self.load(path)?);
        }
        Ok(self.fact(path).unwrap_or_default())
    }

    /// The number in a file.
    pub(crate) fn number<N: FromStr>(&self, path: &str) -> Result<N, Unreadable> {
        self.read(path)?.trim().parse().map_err(|_| Unreadable(format!("{path} has no number")))
    }

    /// The list of CPUs in a file, which has one at least.
    pub(crate) fn cpus(&self, path: &str) -> Result<Cpus, Unreadable> {
        let cpus = cpus::parse(&self.read(path)?);
        if cpus.is_empty() { Err(Unreadable(format!("{path} names no CPU"))) } else { Ok(cpus) }
    }

    /// What follows `name` in the last line of a file that starts with it. Do not also [`read`](Self::read) that file.
    pub(crate) fn field(&self, path: &str, name: &str) -> Result<String, Unreadable> {
        let find = |text: String| text.lines().rfind(|line| line.starts_with(name)).map(str::to_owned);
        let absent = || Unreadable(format!("{path} has no line {name:?}"));
        if self.fact(path).and_then(find).is_none() {
            self.note(path, find(self.load(path)?).ok_or_else(absent)?);
        }
        let line = self.fact(path).and_then(find).ok_or_else(absent)?;
        Ok(line[name.len()..].trim().to_owned())
    }

    /// The binary number that a device of 32 bits gives.
    pub(crate) fn device_number(&self, path: &str) -> Option<u64> {
        let is_device = |path: &PathBuf| fs::metadata(path).is_ok_and(|file| file.file_type().is_char_device());
        if let (None, Some(device)) = (self.fact(path), self.on_disk(path).filter(is_device)) {
            let mut bytes = [0; 4];
            File::open(device).and_then(|mut device| device.read_exact(&mut bytes)).ok()?;
            self.note(path, i32::from_ne_bytes(bytes));
        }
        self.number(path).ok()
    }

    /// Whether a file is there. Its text is not recorded.
    pub(crate) fn has(&self, path: &str) -> bool {
        self.holds(&format!("{path}@exists"), || self.on_disk(path).is_some_and(|path| path.exists()))
    }

    /// Whether the mode of a file lets nobody write to it.
    pub(crate) fn is_read_only(&self, path: &str) -> bool {
        let mode = || Some(fs::metadata(self.on_disk(path)?).ok()?.permissions().mode());
        self.holds(&format!("{path}@read_only"), || mode().is_some_and(|mode| mode & 0o222 == 0))
    }

    /// Whether a process of this name can be seen.
    pub(crate) fn runs(&self, program: &str) -> bool {
        let is_it = |pid: &usize| self.load(&format!("/proc/{pid}/comm")).is_ok_and(|name| name.trim() == program);
        self.holds(&format!("queen/runs/{program}"), || self.numbered("/proc", "").iter().any(is_it))
    }

    /// Whether this is a virtual machine, as far as it tells.
    pub(crate) fn is_virtual(&self) -> bool {
        let has_flag = |info: String| info.split_whitespace().any(|word| word == "hypervisor");
        self.holds("queen/virtual", || {
            self.load("/proc/cpuinfo").is_ok_and(has_flag) || self.load("/sys/hypervisor/type").is_ok()
        })
    }

    /// The kernel's major and minor version.
    pub(crate) fn kernel(&self) -> Option<(u32, u32)> {
        const FACT: &str = "queen/kernel";
        // The rest of a release may name a company or a machine.
        let release = self.fact(FACT).or_else(|| self.load("/proc/sys/kernel/osrelease").ok())?;
        let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map(str::parse);
        let (major, minor) = (numbers.next()?.ok()?, numbers.next()?.ok()?);
        if self.fact(FACT).is_none() {
            self.note(FACT, format_args!("{major}.{minor}"));
        }
        Some((major, minor))
    }

    /// The names in a directory. One that cannot be read has none.
    pub(crate) fn names(&self, directory: &str) -> BTreeSet<String> {
        let Some(directory) = self.on_disk(directory) else {
            return self.known.borrow().names(directory).into_iter().collect();
        };
        let entries = fs::read_dir(directory).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().into_string().ok()).filter(|name| is_plain(name)).collect()
    }

    /// The numbers of the names in a directory that are `prefix` and a number, such as `node1`.
    pub(crate) fn numbered(&self, directory: &str, prefix: &str) -> BTreeSet<usize> {
        let number = |name: &String| name.strip_prefix(prefix)?.parse::<u32>().ok().map(|number| number as usize);
        self.names(directory).iter().filter_map(number).collect()
    }

    /// Whether a fact is noted or found to be true now.
    fn holds(&self, name: &str, find_out: impl FnOnce() -> bool) -> bool {
        if self.fact(name).is_none() && find_out() {
            self.note(name, "yes");
        }
        self.fact(name).is_some()
    }

    fn on_disk(&self, path: &str) -> Option<PathBuf> {
        let root = self.root.as_ref()?;
        Some(match (self.pid, path.strip_prefix("/proc/self/")) {
            (Some(pid), Some(file)) => root.join(format!("proc/{pid}/{file}")),
            _ => root.join(path.trim_start_matches('/')),
        })
    }

    /// Reads a file from the disk, and does not record it.
    pub(crate) fn load(&self, path: &str) -> Result<String, Unreadable> {
        let missing = || Unreadable(format!("there is no {path}"));
        read_regular(&self.on_disk(path).ok_or_else(missing)?).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => missing(),
            kind => Unreadable(format!("{path} cannot be read: {kind}")),
        })
    }
}

fn read_regular(path: &Path) -> io::Result<String> {
    // Containers mask files with /dev/null, and a pipe would never end.
    if !fs::metadata(path)?.is_file() {
        return Err(io::ErrorKind::NotFound.into());
    }
    let mut bytes = Vec::new();
    File::open(path)?.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
