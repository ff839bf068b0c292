//! Measures what a tenant stores besides messages.

use queen_contracts::queries::{Run, reads::MeasureStored};
use queen_model::{
    key::KeyName,
    quota::{KEYS_PER_PAGE, ROW_BYTES, StoredPage},
};
use rusqlite::{Result, params};

use super::{FileReader, columns};
use crate::sql::Sql;

const ALL_BUT_KEYS: &str = "SELECT (SELECT coalesce(sum(bytes), 0) FROM timer_count WHERE tenant = ?1)
    + (SELECT coalesce(sum(?2 + length(data) + octet_length(transaction_id) + octet_length(event)
        + coalesce(octet_length(group_name), 0)), 0) FROM trace WHERE tenant = ?1)
    + (SELECT coalesce(sum(octet_length(name)), 0) FROM trace_name WHERE tenant = ?1)
    + (SELECT coalesce(sum(q.bytes + (SELECT coalesce(sum(bytes), 0) FROM stream_state WHERE query_id = q.id)), 0)
        FROM stream_query q WHERE tenant = ?1)";

const KEYS: &str = "SELECT namespace, key, length(value) FROM key_value
    WHERE tenant = ?1 AND (namespace, key) > (?2, ?3) ORDER BY namespace, key LIMIT ?4";

impl Run<MeasureStored> for FileReader<'_> {
    async fn run(&self, MeasureStored { tenant, after }: &MeasureStored) -> Result<StoredPage> {
        let connection = self.connection;
        let other_bytes = match after {
            None => connection.one(ALL_BUT_KEYS, params![tenant.0, ROW_BYTES], |row| row.get(0))?,
            Some(_) => 0,
        };
        let (namespace, key) = after.as_ref().map_or(("", ""), |name| (&*name.namespace, &*name.key));
        let keys = connection.all(KEYS, params![tenant.0, namespace, key, KEYS_PER_PAGE], |row| {
            Ok((KeyName { namespace: columns::text(row, 0)?, key: columns::text(row, 1)? }, row.get(2)?))
        })?;
        Ok(StoredPage::new(other_bytes, keys))
    }
}
