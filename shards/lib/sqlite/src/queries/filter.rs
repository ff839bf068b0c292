//! Conditions that several statements share.

use queen_ids::TenantId;
use queen_model::{
    clearance::{Clearance, Operation, Resource},
    store::CursorName,
};
use rusqlite::{Connection, Result};

use super::columns;

/// The parameter for [`is_allowed`]: the ids of the tenant's queues on which a client may do something. `None` stands for all.
pub(crate) fn allowed_queues(
    connection: &Connection,
    tenant: TenantId,
    clearance: &Clearance,
    operation: Operation,
) -> Result<Option<String>> {
    if !clearance.is_limited() {
        return Ok(None);
    }
    let mut statement = connection.prepare_cached("SELECT id, name FROM queue WHERE tenant = ?1")?;
    let (mut rows, mut ids) = (statement.query([tenant.0])?, Vec::new());
    while let Some(row) = rows.next()? {
        if clearance.allows(operation, Resource::Topic(row.get_ref(1)?.as_str()?)) {
            ids.push(format!("\"{}\"", columns::id(row, 0)?));
        }
    }
    Ok(Some(format!("[{}]", ids.join(","))))
}

/// The condition that the queue with this id is among the [`allowed_queues`] in `parameter`.
pub(crate) fn is_allowed(id: &str, parameter: &str) -> String {
    format!("({parameter} IS NULL OR {id} IN (SELECT unhex(value, '-') FROM json_each({parameter})))")
}

/// The condition that `column` is `parameter`, if that has a value. SQLite plans a statement without its values, so it
/// would use no index for `parameter IS NULL OR column = parameter`.
pub(crate) fn equals_if(column: &str, parameter: &str, has_value: bool) -> String {
    if has_value { format!("{column} = {parameter}") } else { format!("{parameter} IS NULL") }
}

/// The parameters for two such conditions on a cursor: those of each name, or nulls once if there are no names.
pub(crate) fn names_or_any(names: &[CursorName]) -> impl Iterator<Item = (Option<[u8; 16]>, Option<&str>)> {
    let named = names.iter().map(|(partition, group)| (Some(partition.0), Some(&**group)));
    named.chain(names.is_empty().then_some((None, None)))
}

/// The condition that the registration `g` is that of a Kafka group, and that this never reads the partition with a name.
macro_rules! is_hidden_from_group {
    ($name:literal) => {
        concat!(
            concat!("(g.by_kafka AND ", $name, " <> CAST(abs(CAST(substr(", $name, ", 1, 5) AS INTEGER)) AS TEXT)"),
            r#" AND (SELECT instr(options, '"indexing":"numbered"') FROM queue WHERE id = g.queue_id) > 0)"#
        )
    };
}
pub(crate) use is_hidden_from_group;
