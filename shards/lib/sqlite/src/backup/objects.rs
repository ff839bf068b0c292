//! The objects in a bucket that a backup needs. It has only their names, so it is whole for as long as the bucket keeps them.

use std::collections::HashMap;

use futures_util::TryStreamExt;
use queen_bucket::{Bucket, BucketError};
use queen_storage::tier::names::ObjectId;
use rusqlite::Connection;

use crate::queries::columns;

/// The objects with messages that consumers can still reach.
const NEEDED: &str = "
    SELECT number, tag, bytes FROM object o WHERE EXISTS (
        SELECT 1 FROM segment s CROSS JOIN partition p ON p.id = s.partition_id
        WHERE s.holder = -o.number AND s.next > p.log_start)
    ORDER BY number";

/// The objects that a backup needs. There is at least one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NeededObjects {
    location: Option<String>,
    /// Each with its size.
    objects: Vec<(ObjectId, u64)>,
}

impl NeededObjects {
    /// Those of a database of any release.
    pub(super) fn of(connection: &Connection) -> rusqlite::Result<Option<Self>> {
        if !connection.table_exists(None, "object")? {
            return Ok(None);
        }
        let mut statement = connection.prepare(NEEDED)?;
        let rows = statement
            .query_map([], |row| Ok((ObjectId { number: row.get(0)?, tag: row.get(1)? }, columns::count(row, 2)?)))?;
        let objects: Vec<_> = rows.collect::<Result<_, _>>()?;
        if objects.is_empty() {
            return Ok(None);
        }
        let location = connection.query_row("SELECT location FROM tier", [], |row| row.get(0))?;
        Ok(Some(Self { location, objects }))
    }

    /// The URL of the bucket, as a broker has last noted it.
    #[must_use]
    pub fn location(&self) -> Option<&str> {
        self.location.as_deref()
    }

    /// How many there are.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.objects.len() as u64
    }

    /// Their size.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.objects.iter().map(|(_, bytes)| bytes).sum()
    }

    /// The names of those that a bucket lacks, or has with another size. It reads none of them. This blocks.
    ///
    /// # Errors
    /// If the bucket cannot be listed.
    pub fn missing_in(&self, bucket: &dyn Bucket) -> Result<Vec<String>, BucketError> {
        let first = self.objects[0].0.to_string();
        let (folder, _) = first.rsplit_once('/').expect("all objects are in one folder");
        let listed = queen_bucket::wait(bucket.list(folder).try_concat())?;
        let sizes: HashMap<_, _> = listed.into_iter().map(|object| (object.name, object.bytes)).collect();
        let needed = self.objects.iter().map(|(id, bytes)| (id.to_string(), bytes));
        Ok(needed.filter(|(name, bytes)| sizes.get(name) != Some(bytes)).map(|(name, _)| name).collect())
    }
}
