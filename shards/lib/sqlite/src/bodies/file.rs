//! A file that bodies are appended to.
//!
//! Its space is allocated ahead, but its length is always what was written. Each group is padded to whole blocks, so no
//! write touches a block that was acknowledged.

use std::{
    fs::File,
    io::{self, IoSlice, Write},
    os::unix::fs::MetadataExt as _,
};

use queen_coop as coop;
use queen_model::stored::StoredBody;
use queen_storage::bodies::{Reference, checksum};
use rustix::fs::{FallocateFlags, fallocate};

use crate::disk::steps::COPY_BYTES;

const LOG_TARGET: &str = "queen_store::sqlite::bodies::file";

/// A group starts on a multiple of this.
pub(crate) const BLOCK_BYTES: usize = 4096;

static PADDING: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];

/// Where a body lies: the columns of its segment's row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FileExtent {
    /// The number of the file.
    pub(crate) holder: u64,
    /// The size of the body in its stored form.
    pub(crate) bytes: u64,
    /// The encoded [`Reference`], for the column `data`.
    pub(crate) reference: Vec<u8>,
}

/// A spare or the open file.
#[derive(Debug)]
pub(super) struct BodyFile {
    number: u64,
    file: File,
    /// The end of the last group that was synced.
    bytes: u64,
}

impl BodyFile {
    /// Takes an empty file.
    pub(super) fn new(number: u64, file: File) -> Self {
        Self { number, file, bytes: 0 }
    }

    pub(super) fn number(&self) -> u64 {
        self.number
    }

    /// How many bytes are written.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Takes this much of the disk for it, where the file system can do that.
    pub(super) fn allocate(&self, bytes: u64) -> io::Result<()> {
        match fallocate(&self.file, FallocateFlags::KEEP_SIZE, 0, bytes).map_err(io::Error::from) {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => Ok(()),
            // A part may have been allocated.
            result => result.inspect_err(|_| trim(&self.file, self.bytes)),
        }
    }

    /// Writes a group of bodies and syncs it, about `sync_bytes` at a time. After an error the file has to be
    /// sealed: Linux reports a lost page only once, so a later sync would prove nothing.
    pub(super) fn append(&mut self, bodies: &[&StoredBody], sync_bytes: u64) -> io::Result<Vec<FileExtent>> {
        let (mut places, mut end) = (Vec::with_capacity(bodies.len()), self.bytes);
        for body in bodies {
            let format = body.format().ok_or_else(|| io::Error::other("a body has no valid header"))?;
            let reference =
                Reference { format, raw_bytes: body.raw_bytes() as u64, at: end, sum: checksum(body.parts()) };
            let bytes = body.len() as u64;
            places.push(FileExtent { holder: self.number, bytes, reference: reference.encode() });
            end += bytes;
        }
        let padded_end = padded(end);
        let padding = &PADDING[..(padded_end - end) as usize];
        let mut slices: Vec<_> = bodies
            .iter()
            .flat_map(|body| body.parts())
            .flat_map(|part| part.chunks(COPY_BYTES))
            .chain([padding])
            .map(IoSlice::new)
            .collect();
        for step in steps(&mut slices, sync_bytes) {
            steps(step, COPY_BYTES as u64).try_for_each(|slices| write_all(&mut self.file, slices))?;
            self.file.sync_data()?;
        }
        if self.file.metadata()?.nlink() == 0 {
            return Err(io::Error::other("another program has removed or replaced it"));
        }
        self.bytes = padded_end;
        Ok(places)
    }
}

/// Gives back the space behind the first `bytes` of a file. It never makes the file longer.
pub(crate) fn trim(file: &File, bytes: u64) {
    if let Err(error) = file.metadata().and_then(|found| file.set_len(bytes.min(found.len()))) {
        tracing::debug!(target: LOG_TARGET, "the unused space of a file of bodies stays allocated: {error}");
    }
}

/// The room that a group of this size takes in a file.
pub(super) fn padded(bytes: u64) -> u64 {
    bytes.next_multiple_of(BLOCK_BYTES as u64)
}

/// Cuts slices into runs of at least this size. A rest of less than half of it stays with the last run.
fn steps<'s, 'b>(mut slices: &'s mut [IoSlice<'b>], step_bytes: u64) -> impl Iterator<Item = &'s mut [IoSlice<'b>]> {
    let mut left_bytes: u64 = slices.iter().map(|slice| slice.len() as u64).sum();
    std::iter::from_fn(move || {
        let before_bytes = left_bytes;
        let last = slices.iter().position(|slice| {
            left_bytes -= slice.len() as u64;
            before_bytes - left_bytes >= step_bytes && left_bytes >= step_bytes / 2
        });
        slices.split_off_mut(..last.map_or(slices.len(), |last| last + 1)).filter(|step| !step.is_empty())
    })
}

/// One call writes all slices, unless there are more than 1,024.
fn write_all(to: &mut impl Write, mut slices: &mut [IoSlice<'_>]) -> io::Result<()> {
    // This drops empty slices at the front.
    IoSlice::advance_slices(&mut slices, 0);
    while !slices.is_empty() {
        match to.write_vectored(slices) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => {
                IoSlice::advance_slices(&mut slices, written);
                // New pages of the cache cost more than the copy.
                coop::spend_bytes(2 * written);
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use queen_model::segment::Format;

    use super::*;

    fn body(parts: usize, part_bytes: usize) -> StoredBody {
        StoredBody::plain(Format::Records, (0..parts).map(|part| vec![part as u8; part_bytes].into()).collect())
    }

    #[test]
    fn each_group_starts_on_a_block_and_each_place_finds_its_body() {
        let named = tempfile::NamedTempFile::new().unwrap();
        let mut file = BodyFile::new(7, named.reopen().unwrap());
        file.allocate(1 << 20).unwrap();
        // The second fills its block exactly, and the last has more parts than one call takes.
        let groups = [vec![body(1, 2000), body(3, 1000)], vec![body(1, 4092)], vec![body(3000, 5), body(1, 1)]];
        let mut starts = Vec::new();
        for group in &groups {
            let places = file.append(&group.iter().collect::<Vec<_>>(), 8000).unwrap();
            let written = fs::read(named.path()).unwrap();
            assert_eq!(written.len() as u64, file.bytes());
            for (place, body) in places.iter().zip(group) {
                let reference = Reference::decode(&place.reference).unwrap();
                let found = &written[reference.at as usize..][..place.bytes as usize];
                assert!(place.holder == 7 && found == &*body.contiguous() && reference.matches(found));
                starts.push(reference.at);
            }
        }
        assert_eq!(starts, [0, 2004, 8192, 12_288, 27_292]);
        assert_eq!(file.bytes(), 28_672);
    }

    #[test]
    fn a_group_is_synced_in_steps_and_a_small_rest_gets_none_of_its_own() {
        for (count, step_bytes, expected) in [(9, 40, &[4, 5][..]), (10, 40, &[4, 4, 2]), (10, u64::MAX, &[10])] {
            let mut slices = vec![IoSlice::new(&[0; 10]); count];
            assert_eq!(Vec::from_iter(steps(&mut slices, step_bytes).map(|step| step.len())), expected);
        }
    }
}
