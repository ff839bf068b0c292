//! A directory that stands in for a bucket.
//!
//! An object is written as `NAME.partial` under a lock, synced, and renamed. What a killed writer leaves is listed, and
//! is deleted with its object. That is why this does not use the directories of `object_store`: they hide such files.

use std::{
    fs::{self, File, ReadDir, TryLockError},
    io::{self, ErrorKind, Read, Seek, SeekFrom, Write},
    ops::Range,
    os::unix::fs::MetadataExt,
    path::{Component, Path, PathBuf},
    sync::Arc,
    thread,
    time::Duration,
};

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use tokio::sync::Semaphore;

use super::{
    LISTED_MAX, Limits,
    bursts::{Bursts, Pause},
    fault::unavailable,
    worker::Worker,
};
use crate::{Bucket, BucketError, Kept, Listed, Listing, OpenError, Reply};

const PARTIAL: &str = ".partial";

/// Each read has a thread.
const READS_MAX: usize = 16;

/// A call to the file system shows no progress, so its time limit grows with its work at these rates.
const BYTES_PER_S_MIN: u64 = 4 << 20;
const FILES_PER_S_MIN: u64 = 50;

#[derive(Debug)]
pub(super) struct Directory {
    location: String,
    root: Arc<Path>,
    worker: Worker,
    reads: Class,
    writes: Class,
    direct_writes: Class,
}

/// Requests that share their limits.
#[derive(Debug)]
struct Class {
    stall: Duration,
    threads: Arc<Semaphore>,
}

impl Directory {
    pub(super) fn open(location: String, root: &Path, reads: Limits, writes: Limits) -> Result<Self, OpenError> {
        let class = |limits: Limits| Class {
            stall: limits.stall,
            threads: Arc::new(Semaphore::new(limits.requests_max.min(READS_MAX))),
        };
        Ok(Self {
            location,
            root: root.into(),
            worker: Worker::start()?,
            reads: class(reads),
            writes: class(writes),
            direct_writes: class(reads),
        })
    }

    /// Runs a job with the root on a thread that may block. It has `more_s` longer than a stall.
    fn run<T: Send + 'static>(
        &self,
        class: &Class,
        more_s: u64,
        job: impl FnOnce(&Path) -> Result<T, BucketError> + Send + 'static,
    ) -> Reply<T> {
        let (root, threads) = (Arc::clone(&self.root), Arc::clone(&class.threads));
        self.worker.run(class.stall + Duration::from_secs(more_s), async move {
            let permit = threads.acquire_owned().await;
            let outcome = tokio::task::spawn_blocking(move || {
                let _permit = permit;
                require(&root)?;
                job(&root)
            });
            outcome.await.unwrap_or_else(|error| Err(unavailable(error.to_string())))
        })
    }

    fn write(&self, class: &Class, name: &str, parts: Vec<Bytes>, pause: Pause, replaces: bool) -> Reply<bool> {
        let (name, bursts) = (name.to_owned(), Bursts::new(parts));
        self.run(class, bursts.left_bytes() / BYTES_PER_S_MIN, move |root| {
            let path = below(root, &name)?;
            write(root, &path, bursts, pause, replaces).map_err(cannot("write", &path))
        })
    }
}

impl Bucket for Directory {
    fn location(&self) -> &str {
        &self.location
    }

    fn put(&self, name: &str, parts: Vec<Bytes>, bytes_per_s: Option<u64>) -> Reply<()> {
        let written = self.write(&self.writes, name, parts, Pause::for_rate(bytes_per_s), true);
        Box::pin(async move { written.await.map(drop) })
    }

    fn put_direct(&self, name: &str, content: Bytes) -> Reply<()> {
        let written = self.write(&self.direct_writes, name, vec![content], Pause::NONE, true);
        Box::pin(async move { written.await.map(drop) })
    }

    fn create(&self, name: &str, content: Bytes) -> Reply<bool> {
        self.write(&self.writes, name, vec![content], Pause::SHORTEST, false)
    }

    fn get(&self, name: &str, range: Range<u64>) -> Reply<Bytes> {
        let name = name.to_owned();
        self.run(&self.reads, range.end.saturating_sub(range.start) / BYTES_PER_S_MIN, move |root| {
            let path = below(root, &name)?;
            match existing(read(&path, range)).map_err(cannot("read", &path))? {
                Some(bytes) => Ok(bytes),
                None => require(root).and(Err(BucketError::NotFound)),
            }
        })
    }

    fn delete(&self, names: Vec<String>) -> Reply<Vec<Kept>> {
        self.run(&self.writes, names.len() as u64 / FILES_PER_S_MIN, move |root| {
            let (mut folders, mut kept) = (Vec::new(), Vec::new());
            for name in names {
                let path = below(root, &name)?;
                let remove = |path: &Path| existing(fs::remove_file(path)).map_err(cannot("delete", path));
                kept.extend(remove(&partial(&path)).and(remove(&path)).err().map(|reason| Kept { name, reason }));
                folders.extend(path.parent().map(Path::to_owned));
                folders.dedup();
            }
            folders.iter().try_for_each(|folder| existing(sync(folder)).map(drop).map_err(cannot("sync", folder)))?;
            Ok(kept)
        })
    }

    fn list(&self, folder: &str) -> Listing<'_> {
        let folder = folder.to_owned();
        let next_page = move |entries| {
            let folder = folder.clone();
            self.run(&self.writes, LISTED_MAX as u64 / FILES_PER_S_MIN, move |root| {
                let path = below(root, &folder)?;
                let page = existing(list_page(&path, &folder, entries)).map_err(cannot("list", &path))?;
                Ok(page.flatten().map(|(listed, rest)| (listed, Some(rest))))
            })
        };
        stream::try_unfold(None, next_page).boxed()
    }
}

/// The root is never created: if it is missing, a disk may not be mounted.
fn require(root: &Path) -> Result<(), BucketError> {
    match existing(fs::metadata(root)).map_err(cannot("use", root))? {
        Some(found) if found.is_dir() => Ok(()),
        Some(_) => Err(unavailable(format!("{} is no directory; correct QUEEN_TIER_URL", root.display()))),
        None => Err(unavailable(format!("the directory {} does not exist; create or mount it", root.display()))),
    }
}

fn below(root: &Path, name: &str) -> Result<PathBuf, BucketError> {
    let is_below = !name.is_empty() && Path::new(name).components().all(|part| matches!(part, Component::Normal(_)));
    if is_below { Ok(root.join(name)) } else { Err(unavailable(format!("{name:?} is no name of an object"))) }
}

fn cannot(verb: &'static str, path: &Path) -> impl FnOnce(io::Error) -> BucketError {
    move |error| unavailable(format!("cannot {verb} {}: {error}", path.display()))
}

/// `None` if the file does not exist.
fn existing<T>(outcome: io::Result<T>) -> io::Result<Option<T>> {
    match outcome {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        outcome => outcome.map(Some),
    }
}

fn partial(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(PARTIAL);
    name.into()
}

fn sync(folder: &Path) -> io::Result<()> {
    File::open(folder)?.sync_all()
}

/// Whether an open file still has this path.
fn is_at(file: &File, path: &Path) -> io::Result<bool> {
    let inode = file.metadata()?.ino();
    Ok(existing(fs::metadata(path))?.is_some_and(|found| found.ino() == inode))
}

/// Opens a partial file once no other writer has it.
fn lock(partial: &Path) -> io::Result<File> {
    loop {
        let file = File::options().write(true).create(true).truncate(false).open(partial)?;
        file.lock()?;
        if is_at(&file, partial)? {
            return Ok(file);
        }
    }
}

/// An object is synced after each MiB, because a commit on the same disk waits for all that is being synced.
const BURSTS_PER_SYNC: usize = 4;

/// Returns whether it has written the object.
fn write(root: &Path, path: &Path, bursts: Bursts, Pause(pause): Pause, replaces: bool) -> io::Result<bool> {
    let (folder, partial) = (path.parent().unwrap_or(root), partial(path));
    if folder != root {
        match fs::create_dir(folder) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
            // Whoever has made it may have been killed before this.
            _ => sync(root)?,
        }
    }
    let mut file = lock(&partial)?;
    let publish = || {
        if !replaces && fs::exists(path)? {
            return Ok(false);
        }
        file.set_len(0)?;
        for (number, burst) in bursts.enumerate() {
            if number > 0 {
                thread::sleep(pause);
            }
            file.write_all(&burst)?;
            if (number + 1) % BURSTS_PER_SYNC == 0 {
                file.sync_data()?;
            }
        }
        file.sync_all()?;
        fs::rename(&partial, path).map(|()| true)
    };
    let outcome = publish();
    match outcome {
        Ok(true) => sync(folder)?,
        // If this fails too, the file is listed.
        Ok(false) | Err(_) => drop(fs::remove_file(&partial)),
    }
    outcome
}

fn read(path: &Path, range: Range<u64>) -> io::Result<Bytes> {
    let mut file = File::open(path)?;
    let bytes = range.end.min(file.metadata()?.len()).saturating_sub(range.start);
    let mut read = Vec::with_capacity(bytes as usize);
    if bytes > 0 {
        file.seek(SeekFrom::Start(range.start))?;
        file.take(bytes).read_to_end(&mut read)?;
    }
    Ok(read.into())
}

/// Whether a partial file has no writer.
fn is_abandoned(partial: &Path) -> io::Result<bool> {
    let Some(file) = existing(File::open(partial))? else { return Ok(false) };
    match file.try_lock_shared() {
        Ok(()) => is_at(&file, partial),
        Err(TryLockError::WouldBlock) => Ok(false),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

/// The next page and the entries after it, or `None` at the end. Without `entries` it starts from the beginning.
fn list_page(path: &Path, folder: &str, entries: Option<ReadDir>) -> io::Result<Option<(Vec<Listed>, ReadDir)>> {
    let (mut entries, mut listed) = (entries.map_or_else(|| fs::read_dir(path), Ok)?, Vec::new());
    let page = entries.by_ref().take(LISTED_MAX).collect::<io::Result<Vec<_>>>()?;
    for entry in &page {
        let Some(found) = existing(fs::metadata(entry.path()))?.filter(fs::Metadata::is_file) else { continue };
        let name = format!("{folder}/{}", entry.file_name().display());
        if !name.ends_with(PARTIAL) || is_abandoned(&entry.path())? {
            let written_us = found.mtime().saturating_mul(1_000_000).saturating_add(found.mtime_nsec() / 1000);
            listed.push(Listed { name, bytes: found.len(), written_us });
        }
    }
    Ok((!page.is_empty()).then_some((listed, entries)))
}
