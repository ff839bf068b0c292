//! Conditions that several statements share.

use queen_model::store::CursorName;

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
