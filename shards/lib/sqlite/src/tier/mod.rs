//! The embedded store as the [index](queen_storage::tier::index) of a bucket.

mod index;

use std::{fs, os::unix::fs::MetadataExt as _, path::Path, sync::Arc};

use queen_contracts::queries::{Output, Run};
use queen_model::{encryption::KeyRing, store::StoreFailure};
use queen_storage::{
    queries::{AnyMaintenance, GetBucketOwner, ListBodiesIn, ListObjects},
    tier::{
        TierError,
        index::{Body, BucketOwner, Object, ObjectState},
        names::{ObjectExtent, ObjectId},
    },
};
use rusqlite::{Connection, Params, Result, Row, params};
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    bodies::{directory::Directory, open_files::OpenFiles, reader::BodyReader},
    clock::Clock,
    error::SqliteError,
    failure::maintenance_failure,
    file::DATABASE_FILE,
    migrations::{VERSION, identity},
    queries::{FileReader, at_once, columns},
    sql::Sql,
    threads::readers::{Reading, open_query_only},
};

/// The bodies of the segments `s` that are kept. A condition follows.
const BODIES: &str = "SELECT p.queue_id, s.partition_id, s.base, s.next, s.stamp_us, coalesce(s.bytes, length(s.data)),
        s.holder, CASE WHEN s.holder < 0 THEN s.data END
    FROM segment s CROSS JOIN partition p ON p.id = s.partition_id WHERE s.next > p.log_start";

/// Opens the store in a directory for a command of `queen tier`, and returns what runs its queries. It cannot write.
///
/// # Errors
/// If the file is missing or cannot be read, or is from a release with other tables.
pub fn open_index(dir: &Path) -> Result<impl Fn(AnyMaintenance) -> Result<Output, StoreFailure> + use<>, TierError> {
    let path = dir.join(DATABASE_FILE);
    let unusable = |why: &str| Err(TierError::Database(format!("{path:?} {why}").into()));
    let failed = |error: SqliteError| TierError::Database(error.to_string().into());
    if !path.exists() {
        return unusable("does not exist: set QUEEN_DATA_DIR or DATABASE_URL as for the broker");
    }
    let connection = open_query_only(&path).map_err(failed)?;
    let (_, version, _) = identity(&connection).map_err(|source| failed(SqliteError::of(&path, source)))?;
    if version.version > VERSION.version {
        return Err(failed(SqliteError::Newer { path: path.clone(), version, known: VERSION }));
    }
    // The commands need nothing that was added later, so they work on a restored backup before it is migrated.
    if version.is_older_than(queen_storage::migration::SchemaVersion { version: 5, additions: 22 }) {
        return unusable("is from an older release: start the broker on it once");
    }
    let bodies = BodyReader::new(Arc::new(OpenFiles::new(Directory::of(dir))));
    let reading = Reading::new(connection, bodies, KeyRing::default(), Arc::new(Clock::new()));
    Ok(move |query: AnyMaintenance| {
        at_once(query.run(&reading.file(None))).map_err(|error| maintenance_failure(&error))
    })
}

impl FileReader<'_> {
    fn bodies(&self, condition: &str, parameters: impl Params) -> Result<Vec<Body>> {
        self.connection.all(&format!("{BODIES} AND {condition}"), parameters, |row| {
            let (bytes, holder): (i64, Option<i64>) = (row.get(5)?, row.get(6)?);
            let reference = row.get_ref(7)?.as_blob_or_null()?;
            Ok(Body {
                queue: columns::id(row, 0)?,
                partition: columns::id(row, 1)?,
                offsets: columns::count(row, 2)?..columns::count(row, 3)?,
                stamp_us: row.get(4)?,
                bytes: bytes.cast_unsigned(),
                place: holder.zip(reference).and_then(|(holder, reference)| ObjectExtent::of(holder, bytes, reference)),
            })
        })
    }
}

impl Run<GetBucketOwner> for FileReader<'_> {
    async fn run(&self, _: &GetBucketOwner) -> Result<BucketOwner> {
        let sql = "SELECT cluster, lower(hex(store_id)), tokens, EXISTS (SELECT 1 FROM object WHERE state = 'sealed')
            FROM tier, state";
        let (cluster, identity, tokens, has_objects) = self.connection.one(sql, [], |row| row.try_into())?;
        let instance = instance(self.connection);
        Ok(BucketOwner { cluster, identity, system_identifier: None, instance, tokens, has_objects })
    }
}

impl Run<ListObjects> for FileReader<'_> {
    async fn run(&self, &ListObjects { after, limit }: &ListObjects) -> Result<Vec<Object>> {
        let sql = "SELECT number, tag, state, bytes, live_bytes FROM object WHERE number > ?1 ORDER BY number LIMIT ?2";
        self.connection.all(sql, params![after, limit], |row| {
            let state = ObjectState::named(row.get_ref(2)?.as_str()?);
            Ok(Object {
                id: object_id(row)?,
                state,
                bytes: columns::count(row, 3)?,
                live_bytes: columns::count(row, 4)?,
            })
        })
    }
}

impl Run<ListBodiesIn> for FileReader<'_> {
    async fn run(&self, ListBodiesIn { object }: &ListBodiesIn) -> Result<Vec<Body>> {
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
