//! A host as one text file.
//!
//! Each line is a path, a colon and a line of that file, as `grep -H ''` prints them. `#` starts a comment. A list of CPUs
//! in braces stands for each of them: `/sys/devices/system/cpu/cpu{0-3}/cpufreq/scaling_governor:powersave`.

use std::{collections::BTreeMap, fmt, ops::Bound};

use queen_fabric::placement::{CpuList, CpuListError};

use crate::cpus::{self, CPU_DIR, Cpus};

/// What a line takes in memory beside its text.
const LINE_BYTES: usize = 64;

/// Files by their paths. Their text has no control characters but tabs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recording {
    files: BTreeMap<String, Vec<String>>,
}

/// Why a text is not a recording. Each variant has the number of the line.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordingError {
    /// A line is neither a comment nor a file's.
    #[error("line {0} is not PATH:CONTENT, as `queen doctor --record` writes it")]
    NotAFile(usize),
    /// What is in braces is not a list of CPUs.
    #[error("line {0}: {1}")]
    Cpus(usize, CpuListError),
    /// It is more than [`Recording::BYTES_MAX`] once the lists of CPUs are expanded.
    #[error("line {0}: a recording may have {max} MiB at most", max = Recording::BYTES_MAX >> 20)]
    TooLarge(usize),
}

impl Recording {
    /// The largest size of a recording.
    pub const BYTES_MAX: usize = 64 << 20;

    /// Reads what `Display` writes.
    ///
    /// # Errors
    /// For the first line that is wrong.
    pub fn parse(text: &str) -> Result<Self, RecordingError> {
        let (mut recording, mut bytes) = (Self::default(), 0);
        for (number, line) in (1..).zip(text.trim_start_matches('\u{feff}').lines()) {
            if line.trim().is_empty() || line.starts_with('#') {
                continue;
            }
            let (pattern, content) = line.split_once(':').ok_or(RecordingError::NotAFile(number))?;
            let (before, cpus, after) = match split_braces(pattern) {
                Some((before, list, after)) => {
                    (before, Some(CpuList::parse(list).map_err(|error| RecordingError::Cpus(number, error))?), after)
                }
                None => (pattern, None, ""),
            };
            if !(before.starts_with('/') || before.starts_with("queen/")) || !is_plain(before) || !is_plain(after) {
                return Err(RecordingError::NotAFile(number));
            }
            bytes += cpus.as_ref().map_or(1, CpuList::len) * (line.len() + LINE_BYTES);
            if bytes > Self::BYTES_MAX {
                return Err(RecordingError::TooLarge(number));
            }
            match cpus {
                Some(cpus) => cpus.iter().for_each(|cpu| recording.append(&format!("{before}{cpu}{after}"), content)),
                None => recording.append(pattern, content),
            }
        }
        Ok(recording)
    }

    /// Adds lines to a file.
    pub(crate) fn append(&mut self, path: &str, text: &str) {
        let clean = |line: &str| line.replace(|c: char| c.is_control() && c != '\t', " ").trim_end().to_owned();
        self.files.entry(path.to_owned()).or_default().extend(text.trim_end().split('\n').map(clean));
    }

    /// The text of a file, without a line feed at its end.
    pub(crate) fn file(&self, path: &str) -> Option<String> {
        self.files.get(path).map(|lines| lines.join("\n"))
    }

    /// The names in a directory, once for each file below them.
    pub(crate) fn names(&self, directory: &str) -> Vec<String> {
        let prefix = format!("{directory}/");
        let from = self.files.range::<str, _>((Bound::Included(prefix.as_str()), Bound::Unbounded));
        let below = from.map_while(|(path, _)| path.strip_prefix(&prefix));
        below.map(|path| path.split_once('/').map_or(path, |(name, _)| name).to_owned()).collect()
    }
}

impl fmt::Display for Recording {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut of_cpus = BTreeMap::<_, Cpus>::new();
        for (path, lines) in &self.files {
            if let Some((cpu, file)) = split_cpu(path) {
                of_cpus.entry((file, lines)).or_default().insert(cpu);
            } else {
                lines.iter().try_for_each(|line| writeln!(f, "{path}:{line}"))?;
            }
        }
        for ((file, lines), cpus) in of_cpus {
            let list = if cpus.len() == 1 { cpus::list(&cpus) } else { format!("{{{}}}", cpus::list(&cpus)) };
            lines.iter().try_for_each(|line| writeln!(f, "{CPU_DIR}/cpu{list}/{file}:{line}"))?;
        }
        Ok(())
    }
}

/// Whether a recording can have this text in a path.
pub(crate) fn is_plain(path: &str) -> bool {
    path.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/_-.@".contains(&byte))
}

fn split_braces(pattern: &str) -> Option<(&str, &str, &str)> {
    let (before, rest) = pattern.split_once('{')?;
    let (list, after) = rest.split_once('}')?;
    Some((before, list, after))
}

/// The CPU that a file belongs to, and its path below that CPU's directory.
fn split_cpu(path: &str) -> Option<(usize, &str)> {
    let (digits, file) = path.strip_prefix(CPU_DIR)?.strip_prefix("/cpu")?.split_once('/')?;
    let cpu = digits.parse().ok().filter(|cpu: &usize| *cpu <= CpuList::CPU_MAX && cpu.to_string() == digits)?;
    Some((cpu, file))
}
