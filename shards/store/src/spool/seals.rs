//! What the spool's records are encrypted with, and the pushes that were set aside because this broker lacks their queue's key.
//!
//! Those have names like `TIME.FILE.needs-key` in `failed/`. A start with a key puts them back, before all other files.

use std::{
    fs,
    fs::File,
    io,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    sync::Arc,
    time::UNIX_EPOCH,
};

use queen_model::{
    encryption::{KeyId, KeyRing, MissingKey, PlainWrites, TRAILER_BYTES, key_of_trailer},
    request::PushRequest,
};

use super::{
    SpoolError,
    directory::FAILED_DIRECTORY,
    format::{FileName, HEAD_BYTES, PLAIN, SEALED, for_each_queue},
};

const NEEDS_KEY: &str = ".needs-key";

/// A start looks for queues in this much of a push.
const SEARCHED_BYTES_MAX: usize = 4 << 20;

/// What the spool may have, since it was last empty.
#[derive(Debug, Default)]
pub(crate) struct Seals {
    /// The keys of the records of earlier runs.
    pub(crate) keys: Vec<KeyId>,
    /// The queues of the records in plain.
    pub(crate) plain: PlainWrites,
    has_key: bool,
}

impl Seals {
    /// Puts back what has waited for a key, if there is one, and looks through the files. This blocks.
    pub(super) fn at_start(directory: &Path, keys: &KeyRing) -> Result<Self, SpoolError> {
        let mut seals = Self { has_key: keys.present().is_some(), ..Self::default() };
        if seals.has_key {
            put_back(directory).map_err(|source| SpoolError::Unusable { path: directory.to_owned(), source })?;
        }
        for (path, name) in files(directory).into_iter().chain(files(&directory.join(FAILED_DIRECTORY))) {
            // It ends with an error at the end of the file. The drain reports what cannot be read.
            let _ended = seals.look_through(&path, name);
        }
        Ok(seals)
    }

    fn look_through(&mut self, path: &Path, name: FileName) -> io::Result<()> {
        let (file, mut offset, mut head) = (File::open(path)?, 0, [0; HEAD_BYTES]);
        loop {
            file.read_exact_at(&mut head, offset)?;
            let Some((form, bytes)) = name.outline(&head, offset) else { return Ok(()) };
            let (start, end) = (offset + HEAD_BYTES as u64, offset + (HEAD_BYTES + bytes) as u64);
            match form {
                PLAIN => {
                    let mut body = vec![0; bytes.min(SEARCHED_BYTES_MAX)];
                    file.read_exact_at(&mut body, start)?;
                    for_each_queue(&body, |tenant, queue| self.plain.note_names([(tenant, queue)]));
                }
                // A file is written by one run, and so with one key.
                SEALED if bytes >= TRAILER_BYTES => {
                    let mut trailer = [0; TRAILER_BYTES];
                    file.read_exact_at(&mut trailer, end - TRAILER_BYTES as u64)?;
                    let new = key_of_trailer(&trailer).filter(|key| !self.keys.contains(key));
                    self.keys.extend(new);
                    return Ok(());
                }
                _ => return Ok(()),
            }
            offset = end;
        }
    }

    /// Notes a push that is about to be written.
    pub(crate) fn note(&mut self, push: &PushRequest) {
        if !self.has_key {
            self.plain.note_names(push.parts.iter().map(|part| (push.tenant, Arc::clone(&part.queue))));
        }
    }

    /// Notes that the spool has no files, but perhaps for some that were set aside.
    ///
    /// A broker with a key encrypts those when it stores them. If it kept their queues, it would list these again and again,
    /// and no pass over them would be the last.
    pub(crate) fn drained(&mut self, has_failed_files: bool) {
        if !has_failed_files {
            self.keys.clear();
        }
        if !has_failed_files || self.has_key {
            self.plain = PlainWrites::default();
        }
    }
}

/// A push from a sealed record. Its queue may have been an encrypted one, and may be gone.
pub(super) fn as_encrypted(mut push: PushRequest) -> PushRequest {
    push.parts.iter_mut().for_each(|part| part.was_encrypted = true);
    push
}

/// Whether a push was refused for want of a key.
pub(super) fn is_for_a_key(why: &str) -> bool {
    why.contains(MissingKey::TEXT_START)
}

/// The name in `failed/` of a push that was refused for this reason.
pub(super) fn name_aside(name: FileName, why: &str) -> String {
    let time_us = UNIX_EPOCH.elapsed().unwrap_or_default().as_micros();
    if is_for_a_key(why) { format!("{time_us:020}.{name}{NEEDS_KEY}") } else { name.to_string() }
}

fn needs_key(path: &Path) -> bool {
    path.as_os_str().as_encoded_bytes().ends_with(NEEDS_KEY.as_bytes())
}

/// The files of records in a folder, in their order.
fn files(folder: &Path) -> Vec<(PathBuf, FileName)> {
    let named = |entry: fs::DirEntry| {
        let text = entry.file_name().into_string().ok()?;
        let waiting = text.strip_suffix(NEEDS_KEY).and_then(|text| text.split_once('.'));
        Some((entry.path(), FileName::parse(waiting.map_or(&*text, |(_, name)| name))?))
    };
    let mut files: Vec<_> = fs::read_dir(folder).into_iter().flatten().flatten().filter_map(named).collect();
    files.sort_unstable_by(|(one, _), (other, _)| one.file_name().cmp(&other.file_name()));
    files
}

/// Only a file's id counts for its checksums and positions, so it may get another number. Going from the newest to the oldest
/// keeps the order if this is interrupted.
fn put_back(directory: &Path) -> io::Result<()> {
    let failed = directory.join(FAILED_DIRECTORY);
    let (mut waiting, others): (Vec<_>, Vec<_>) = files(directory).into_iter().partition(|(path, _)| needs_key(path));
    waiting.extend(files(&failed).into_iter().filter(|(path, _)| needs_key(path)));
    if waiting.is_empty() {
        return Ok(());
    }
    let rename = |path: &Path, name: FileName| fs::rename(path, directory.join(name.to_string()));
    for (path, name) in others.iter().rev() {
        rename(path, FileName { number: name.number.saturating_add(waiting.len() as u64), ..*name })?;
    }
    for (number, (path, name)) in waiting.iter().enumerate().rev() {
        rename(path, FileName { number: number as u64, ..*name })?;
    }
    tracing::info!(pushes = waiting.len(), "spool: what was set aside for want of a key is tried again");
    File::open(directory)?.sync_all()
}

#[cfg(test)]
mod tests {
    use queen_ids::TenantId;

    use super::*;

    #[test]
    fn a_file_that_is_set_aside_keeps_queues_listed_only_at_a_broker_without_a_key() {
        for has_key in [false, true] {
            let mut seals = Seals { has_key, ..Seals::default() };
            seals.plain.note_names([(TenantId::DEFAULT, Arc::from("q"))]);
            seals.drained(true);
            assert_eq!(seals.plain.names.is_empty(), has_key);
            seals.drained(false);
            assert!(seals.plain.names.is_empty());
        }
    }
}
