//! Measures what a tenant stores besides messages.

use queen_contracts::queries::{Run, reads::MeasureStored};
use queen_model::{
    key::KeyName,
    quota::{KEYS_PER_PAGE, ROW_BYTES, StoredPage},
};
use tokio_postgres::{Row, types::Type};

use super::{
    Db,
    values::{Id, get, text},
};
use crate::connection::session::{QueryError, Sql};

const ALL_BUT_KEYS: Sql = Sql {
    text: "SELECT ((SELECT coalesce(sum(bytes), 0) FROM queen.timer_count WHERE tenant = $1)
        + (SELECT coalesce(sum($2 + octet_length(data) + octet_length(transaction_id) + octet_length(event)
            + coalesce(octet_length(group_name), 0)), 0) FROM queen.trace WHERE tenant = $1)
        + (SELECT coalesce(sum(octet_length(name)), 0) FROM queen.trace_name WHERE tenant = $1)
        + (SELECT coalesce(sum(q.bytes + (SELECT coalesce(sum(bytes), 0) FROM (
                SELECT bytes FROM queen.stream_state WHERE query_id BETWEEN q.id AND q.id ORDER BY query_id, partition_id) s)), 0)
            FROM queen.stream_query q WHERE tenant = $1))::int8",
    types: &[Type::UUID, Type::INT8],
};
const KEYS: Sql = Sql {
    text: "SELECT namespace, key, octet_length(value)::int8 FROM queen.key_value
        WHERE tenant = $1 AND (namespace, key) > ($2, $3) ORDER BY namespace, key LIMIT $4",
    types: &[Type::UUID, Type::TEXT, Type::TEXT, Type::INT8],
};

impl Run<MeasureStored> for Db<'_> {
    async fn run(&self, MeasureStored { tenant, after }: &MeasureStored) -> Result<StoredPage, QueryError> {
        let (session, tenant) = (self.session, Id::from(*tenant));
        let other_bytes = match after {
            None => get(&session.row(&ALL_BUT_KEYS, &[&tenant, &ROW_BYTES]).await?, 0)?,
            Some(_) => 0,
        };
        let (namespace, key) = after.as_ref().map_or(("", ""), |name| (&*name.namespace, &*name.key));
        let rows = session.query(&KEYS, &[&tenant, &namespace, &key, &i64::from(KEYS_PER_PAGE)]).await?;
        let key = |row: &Row| Ok((KeyName { namespace: text(row, 0)?, key: text(row, 1)? }, get(row, 2)?));
        Ok(StoredPage::new(other_bytes, super::decode(&rows, key).await?))
    }
}
