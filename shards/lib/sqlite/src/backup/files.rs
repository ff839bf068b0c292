//! Copies a file of bodies for a backup or a restore, and checks the copy.

use std::{
    fs::File,
    io::{self, Read as _},
    os::unix::fs::FileExt as _,
};

use queen_coop as coop;
use queen_storage::bodies::Reference;
use rusqlite::Connection;

use crate::{bodies::directory::Directory, disk::steps, queries::columns};

/// The bodies that a database names in one file, in the order of that file.
pub(super) struct Bodies(Vec<Body>);

#[derive(Clone, Copy)]
struct Body {
    reference: Reference,
    bytes: u64,
}

impl Bodies {
    pub(super) fn of(connection: &Connection, holder: u64) -> rusqlite::Result<Self> {
        let mut statement = connection.prepare_cached("SELECT data, bytes FROM segment WHERE holder = ?1")?;
        let (mut rows, mut bodies) = (statement.query([holder.cast_signed()])?, Vec::new());
        while let Some(row) = rows.next()? {
            // A damaged reference leads nowhere, in the backup as in the store.
            if let Some(reference) = Reference::decode(row.get_ref(0)?.as_bytes()?) {
                bodies.push(Body { reference, bytes: columns::count(row, 1)? });
            }
        }
        bodies.sort_unstable_by_key(|body| body.end());
        Ok(Self(bodies))
    }

    /// Where the last one ends, or 0.
    pub(super) fn end(&self) -> u64 {
        self.0.last().map_or(0, |last| last.end())
    }

    /// Whether an earlier copy has the last one. Files only grow, so it then has the others too.
    pub(super) fn ends_in(&self, earlier: &File) -> bool {
        self.0.last().is_some_and(|last| last.read(earlier).is_some())
    }

    /// Whether an earlier copy has them all. This reads each.
    pub(super) fn are_sound_in(&self, earlier: &File) -> bool {
        self.0.iter().all(|body| body.read(earlier).is_some())
    }

    /// How many of them a file lacks. This reads each.
    pub(super) fn damaged_in(&self, file: Option<&File>) -> u64 {
        self.0.iter().filter(|body| file.and_then(|file| body.read(file)).is_none()).count() as u64
    }

    /// Copies them into a new file of this number, and syncs it. One that is damaged in `source` is taken from the
    /// `earlier` copy. Returns how many are in neither.
    pub(super) fn copy(
        &self,
        source: Option<File>,
        earlier: Option<&File>,
        to: &Directory,
        number: u64,
    ) -> io::Result<u64> {
        to.create(number)?;
        let mut copy = File::options().read(true).write(true).open(to.path_of(number))?;
        if let Some(source) = source {
            steps::copy(source.take(self.end()), &mut copy)?;
        }
        let mut damaged = 0;
        for body in &self.0 {
            if body.read(&copy).is_none() {
                match earlier.and_then(|earlier| body.read(earlier)) {
                    Some(sound) => copy.write_all_at(&sound, body.reference.at)?,
                    None => damaged += 1,
                }
            }
        }
        copy.sync_all().map(|()| damaged)
    }
}

impl Body {
    fn end(self) -> u64 {
        self.reference.at.saturating_add(self.bytes)
    }

    /// Its bytes, if this file has them.
    fn read(self, file: &File) -> Option<Vec<u8>> {
        file.metadata().ok().filter(|file| file.len() >= self.end())?;
        let mut body = vec![0; self.bytes as usize];
        file.read_exact_at(&mut body, self.reference.at).ok()?;
        coop::spend_bytes(body.len() / 2);
        self.reference.matches(&body).then_some(body)
    }
}
