//! Times syncs in the data directory. The file has no name, so nothing is left of it however the process ends.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use rustix::fs::{Mode, OFlags};

use crate::{Host, facts};

const PAGE_BYTES: usize = 4096;
const SYNCS_MAX: usize = 200;

/// No sync starts later than this after the first.
const MEASURE_FOR: Duration = Duration::from_secs(2);

/// A disk or a file server that has not answered by then is given up.
const GIVE_UP_AFTER: Duration = Duration::from_secs(20);

/// File systems by the number that `statfs` gives for them.
const FILE_SYSTEMS: [(u32, &str); 17] = [
    (0xEF53, "ext4"),
    (0x5846_5342, "xfs"),
    (0x9123_683E, "btrfs"),
    (0x2FC1_2FC1, "zfs"),
    (0xF2F5_2010, "f2fs"),
    (0x794C_7630, "overlay"),
    (0x0102_1994, "tmpfs"),
    (0x8584_58F6, "ramfs"),
    (0x6969, "nfs"),
    (0x517B, "smb"),
    (0xFF53_4D42, "smb"),
    (0xFE53_4D42, "smb"),
    (0x00C3_6400, "ceph"),
    (0x0102_1997, "9p"),
    (0x5346_414F, "afs"),
    (0x0BD0_0BD0, "lustre"),
    (0x6573_5546, "fuse"),
];

/// Times syncs in a directory, or in the nearest one above it that exists, and notes the result on `host`.
pub fn measure_syncs(host: &Host, directory: &Path) {
    let (sender, found) = mpsc::channel();
    let directory = directory.to_owned();
    let probe = move || {
        // Nobody listens any more if it took too long.
        let note = |name: &'static str, value: String| drop(sender.send((name, value)));
        match probe(&directory, &note) {
            Ok(times) => note(facts::SYNC_TIMES, summary(times)),
            Err(error) if error.kind() == io::ErrorKind::NotADirectory => {
                note(facts::SYNC_FAULT, "QUEEN_DATA_DIR is not a directory".to_owned());
            }
            Err(error) => note(facts::SYNC_ERROR, error.to_string()),
        }
    };
    if let Err(error) = thread::Builder::new().name("queen-doctor".into()).spawn(probe) {
        return host.note(facts::SYNC_ERROR, error);
    }
    let deadline = Instant::now() + GIVE_UP_AFTER;
    loop {
        match found.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            Ok((name, value)) => host.note(name, value),
            Err(mpsc::RecvTimeoutError::Disconnected) => return,
            Err(mpsc::RecvTimeoutError::Timeout) => {
                return host.note(facts::SYNC_FAULT, format_args!("the disk has not answered in {GIVE_UP_AFTER:?}"));
            }
        }
    }
}

fn probe(directory: &Path, note: &dyn Fn(&'static str, String)) -> io::Result<Vec<Duration>> {
    let wanted = std::path::absolute(directory)?;
    let directory = nearest(&wanted)?;
    if directory != wanted {
        note(facts::SYNC_ABOVE, "yes".to_owned());
    }
    // The type of this field depends on the architecture. All the numbers have 32 bits.
    let magic = rustix::fs::statfs(&directory)?.f_type as u32;
    let name = FILE_SYSTEMS.iter().find(|(known, _)| *known == magic).map(|(_, name)| (*name).to_owned());
    note(facts::FILE_SYSTEM, name.unwrap_or_else(|| format!("a file system of type {magic:#x}")));

    let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::EXCL | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(&directory, flags, Mode::RUSR | Mode::WUSR)?);
    // As in a write-ahead log, each commit overwrites the next page of a file that has its size already.
    file.write_all_at(&vec![1; SYNCS_MAX * PAGE_BYTES], 0)?;
    file.sync_all()?;
    let (mut times, start) = (Vec::new(), Instant::now());
    while times.is_empty() || (times.len() < SYNCS_MAX && start.elapsed() < MEASURE_FOR) {
        let before = Instant::now();
        file.write_all_at(&[2; PAGE_BYTES], (times.len() * PAGE_BYTES) as u64)?;
        file.sync_data()?;
        times.push(before.elapsed());
    }
    Ok(times)
}

/// The path itself, or the nearest one above it that exists.
fn nearest(path: &Path) -> io::Result<PathBuf> {
    for above in path.ancestors() {
        match fs::metadata(above) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            found => return found.map(|_| above.to_owned()),
        }
    }
    Err(io::ErrorKind::NotFound.into())
}

/// The text of [`facts::SYNC_TIMES`] for one time or more. Percentiles are by nearest rank.
fn summary(mut times: Vec<Duration>) -> String {
    times.sort_unstable();
    let [p50, p99, max] = [50, 99, 100].map(|percent| times[(times.len() * percent).div_ceil(100) - 1].as_micros());
    format!("{} {p50} {p99} {max}", times.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_by_nearest_rank() {
        assert_eq!(summary((1..=200).rev().map(Duration::from_micros).collect()), "200 100 198 200");
        assert_eq!(summary(vec![Duration::from_micros(7)]), "1 7 7 7");
    }
}
