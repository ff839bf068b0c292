//! The embedded store as the [index](queen_storage::tier::index) of a bucket. It reads through a connection of its own, and asks the
//! writer for one change at a time.

mod index;

use std::{fs, os::unix::fs::MetadataExt as _, path::Path};

use queen_storage::tier::{
    TierError,
    check::Command,
    index::{Body, BucketOwner, Catalog, Object, ObjectState, Outcome},
    names::{ObjectId, Place},
};
use rusqlite::{Connection, Params, Row, params};
use xxhash_rust::xxh3::xxh3_64;

pub(crate) use self::index::SqliteIndex;
use crate::{
    error::SqliteError,
    file::DATABASE_FILE,
    migrations::{VERSION, identity},
    queries::columns,
    threads::readers::open_query_only,
};

/// The bodies of the segments `s` that are kept. A condition follows.
const BODIES: &str = "SELECT p.queue_id, s.partition_id, s.base, s.next, s.stamp_us, coalesce(s.bytes, length(s.data)),
        s.holder, CASE WHEN s.holder < 0 THEN s.data END
    FROM segment s CROSS JOIN partition p ON p.id = s.partition_id WHERE s.next > p.log_start";

/// Runs a command of `queen tier` on the store in a directory, and waits for it.
pub fn run_tier_command<C: Command>(dir: &Path, command: C) -> Result<Outcome<C::Output>, SqliteError> {
    let path = dir.join(DATABASE_FILE);
    let unusable = |why: &str| Ok(Err(TierError::Database(format!("{path:?} {why}").into())));
    if !path.exists() {
        return unusable("does not exist: set QUEEN_DATA_DIR or DATABASE_URL as for the broker");
    }
    let connection = open_query_only(&path)?;
    let (_, version, _) = identity(&connection).map_err(|source| SqliteError::of(&path, source))?;
    if version.version > VERSION.version {
        return Err(SqliteError::Newer { path, version, known: VERSION });
    }
    // The commands need nothing that was added later, so they work on a restored backup before it is migrated.
    if version.is_older_than(queen_storage::migration::SchemaVersion { version: 5, additions: 22 }) {
        return unusable("is from an older release: start the broker on it once");
    }
    Ok(queen_bucket::wait(command.run(&SqliteCatalog(connection))))
}

struct SqliteCatalog(Connection);

impl SqliteCatalog {
    fn all<T>(
        &self,
        sql: &str,
        parameters: impl Params,
        read: impl FnMut(&Row<'_>) -> rusqlite::Result<T>,
    ) -> Outcome<Vec<T>> {
        let mut statement = self.0.prepare_cached(sql).map_err(failure)?;
        statement.query_map(parameters, read).and_then(Iterator::collect).map_err(failure)
    }

    fn one<T>(
        &self,
        sql: &str,
        parameters: impl Params,
        read: impl FnOnce(&Row<'_>) -> rusqlite::Result<T>,
    ) -> Outcome<T> {
        self.0.prepare_cached(sql).and_then(|mut statement| statement.query_row(parameters, read)).map_err(failure)
    }

    fn bodies(&self, condition: &str, parameters: impl Params) -> Outcome<Vec<Body>> {
        self.all(&format!("{BODIES} AND {condition}"), parameters, |row| {
            let (bytes, holder): (i64, Option<i64>) = (row.get(5)?, row.get(6)?);
            let reference = row.get_ref(7)?.as_blob_or_null()?;
            Ok(Body {
                queue: columns::id(row, 0)?,
                partition: columns::id(row, 1)?,
                offsets: columns::count(row, 2)?..columns::count(row, 3)?,
                stamp_us: row.get(4)?,
                bytes: bytes.cast_unsigned(),
                place: holder.zip(reference).and_then(|(holder, reference)| Place::of(holder, bytes, reference)),
            })
        })
    }
}

impl Catalog for SqliteCatalog {
    async fn bucket_owner(&self) -> Outcome<BucketOwner> {
        let has_objects = "EXISTS (SELECT 1 FROM object WHERE state = 'sealed')";
        self.one(&format!("SELECT cluster, lower(hex(store_id)), tokens, {has_objects} FROM tier, state"), [], |row| {
            let (cluster, identity, tokens, has_objects) = (row.get(0)?, row.get(1)?, row.get(2)?, row.get(3)?);
            Ok(BucketOwner {
                cluster,
                identity,
                system_identifier: None,
                instance: instance(&self.0),
                tokens,
                has_objects,
            })
        })
    }

    async fn objects(&self, state: Option<ObjectState>, after: i32, limit: u32) -> Outcome<Vec<Object>> {
        let sql = "SELECT number, tag, state, bytes, live_bytes FROM object
            WHERE number > ?2 AND state = coalesce(?1, state) ORDER BY number LIMIT ?3";
        self.all(sql, params![state.map(ObjectState::name), after, limit], |row| {
            let state = ObjectState::named(row.get_ref(2)?.as_str()?);
            Ok(Object {
                id: object_id(row)?,
                state,
                bytes: columns::count(row, 3)?,
                live_bytes: columns::count(row, 4)?,
            })
        })
    }

    async fn bodies_in(&self, object: ObjectId) -> Outcome<Vec<Body>> {
        self.bodies("s.holder = ?1", [object.holder()])
    }
}

/// No two files that are in use at the same time have the same kernel, device and inode.
fn instance(connection: &Connection) -> String {
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    let file = connection.path().and_then(|path| fs::metadata(path).ok()).map(|file| (file.dev(), file.ino()));
    format!("{:016x}", xxh3_64(format!("{boot} {file:?}").as_bytes()))
}

fn object_id(row: &Row<'_>) -> rusqlite::Result<ObjectId> {
    Ok(ObjectId { number: row.get(0)?, tag: row.get(1)? })
}

fn failure(error: impl std::fmt::Display) -> TierError {
    TierError::Database(error.to_string().into())
}
