//! Write caching: commits with `synchronous_commit = off`, which wait neither for the disk nor for a standby.
//!
//! The setting is local to the transaction, so a pooler passes it to nobody else. `connection::restarts` notices
//! when such commits may be lost.

use queen_model::store::Batch;
use tokio_postgres::types::Type;

use crate::{
    connection::session::Sql,
    queries::{lookup::with_owners, values::Id},
};

/// The queues of the partitions `$1` decide. Another broker may have turned the option off, and this one not know yet.
pub(crate) const DO_NOT_WAIT: Sql = Sql {
    text: concat!(
        "SELECT set_config('synchronous_commit', 'off', true) WHERE NOT EXISTS (
            SELECT FROM unnest($1::uuid[]) AS w(id)",
        with_owners!("w.id"),
        r#"WHERE strpos(q.options, '"write.caching":"true"') = 0 OFFSET 0)"#
    ),
    types: &[Type::UUID_ARRAY],
};

/// Its parameter. One partition of a queue is enough.
pub(crate) fn partitions(batch: &Batch) -> Vec<Id> {
    let of_queues = batch.appends.chunk_by(|one, next| one.queue == next.queue).map(|appends| appends[0].partition);
    let mut partitions: Vec<_> = of_queues.chain(batch.cursors.iter().map(|write| write.partition)).map(Id).collect();
    partitions.dedup();
    partitions
}
