//! Subqueries that find rows by key, with a plan that does not depend on the statistics.
//!
//! A statement is planned once, perhaps while the statistics say that a table is empty. Every plan looks equally cheap
//! then, also one that reads a whole table for each row of another. So statements leave the server no choice. The
//! connections turn off sequential scans, hash joins, merge joins and sorts, and statements follow these rules:
//!
//! - **No table is joined.** It is read in a subquery of its own, which `LIMIT`, `OFFSET 0` or `ORDER BY` keeps apart. That
//!   goes for `EXISTS` too.
//! - **`ORDER BY` names the index**, if several have a column of the condition. The server drops a column from the order if
//!   it is compared with `=`, so the condition is `BETWEEN x AND x`. Rows that are wanted in another order are sorted
//!   outside the subquery.
//! - **Lists are not joined with each other**, which would compare all pairs. `NOT IN (…)` and `(… IN (…)) IS TRUE` use a
//!   hash table.
//! - **Rows are changed by `= ANY(ARRAY(…))`**, by their place (`ctid`), or in a join on `BETWEEN x AND x`, for which the
//!   server cannot read the table first. A place is only good for a row that no other transaction updates meanwhile.
//!
//! `shards/store/tests/backends/plans` counts the rows that statements read under several kinds of statistics.

/// The condition that `$column` of `$table` is `$name`, or anything if that is null. It bounds an index, which
/// `$name IS NULL OR …` does not. `$scope` is the condition for the columns before it in the index.
macro_rules! optional_name {
    ($table:literal, $scope:expr, $column:literal, $name:expr) => {
        concat!(
            concat!($scope, " AND ", $column, " BETWEEN coalesce(", $name, ", '') AND coalesce(", $name, ", "),
            concat!("(SELECT ", $column, " FROM ", $table, " WHERE ", $scope, " ORDER BY ", $column, " DESC LIMIT 1))")
        )
    };
}

/// The queue with an id.
macro_rules! queue_by_id {
    ($id:expr) => {
        concat!("(SELECT * FROM queen.queue WHERE id BETWEEN ", $id, " AND ", $id, " ORDER BY id LIMIT 1)")
    };
}

/// A tenant's queue with a name, and its place `at`.
macro_rules! queue_by_name {
    ($tenant:expr, $name:expr) => {
        concat!(
            concat!("(SELECT *, ctid AS at FROM queen.queue WHERE tenant = ", $tenant),
            concat!(" AND name BETWEEN ", $name, " AND ", $name, " ORDER BY name LIMIT 1)")
        )
    };
}

/// A tenant's queues, sorted by name. Only the one with `$name`, unless that is null.
macro_rules! queues_of {
    ($tenant:expr, $name:expr) => {
        concat!(
            "(SELECT * FROM queen.queue WHERE ",
            $crate::queries::lookup::optional_name!("queen.queue", concat!("tenant = ", $tenant), "name", $name),
            " ORDER BY name)"
        )
    };
}

/// The time of a group's earliest pop that has covered the queue `q`, or null. `$names` are the queues that it may have named.
macro_rules! first_pop_us {
    ($queue:expr, $group:literal, $names:literal) => {
        concat!(
            concat!(
                "(SELECT min(f.first_us) FROM ",
                $queue,
                " q CROSS JOIN LATERAL (SELECT first_us FROM queen.first_pop"
            ),
            concat!(" WHERE tenant = q.tenant AND group_name = ", $group, " AND queue IN (", $names, ")"),
            " AND coalesce(namespace, q.namespace) = q.namespace AND coalesce(task, q.task) = q.task OFFSET 0) f)"
        )
    };
}

/// The partition with an id.
macro_rules! partition_by_id {
    ($id:expr) => {
        concat!("(SELECT * FROM queen.partition WHERE id = ", $id, " LIMIT 1)")
    };
}

/// Adds the partition `p` with an id, and its queue `q`.
macro_rules! with_owners {
    ($partition:literal) => {
        concat!(
            " CROSS JOIN LATERAL ",
            $crate::queries::lookup::partition_by_id!($partition),
            " p CROSS JOIN LATERAL ",
            $crate::queries::lookup::queue_by_id!("p.queue_id"),
            " q "
        )
    };
}

/// A queue's partition with a name.
macro_rules! partition_by_name {
    ($queue:expr, $name:expr) => {
        concat!(
            concat!("(SELECT * FROM queen.partition WHERE queue_id = ", $queue),
            concat!(" AND name BETWEEN ", $name, " AND ", $name, " ORDER BY name LIMIT 1)")
        )
    };
}

/// A queue's partitions, sorted by number. Only the one with `$name`, if that is given and not null.
macro_rules! partitions_of {
    ($queue:expr) => {
        concat!("(SELECT * FROM queen.partition WHERE queue_id = ", $queue, " ORDER BY number)")
    };
    ($queue:expr, $name:expr) => {
        concat!(
            concat!("(SELECT * FROM queen.partition WHERE queue_id = ", $queue),
            concat!(" AND number BETWEEN CASE WHEN ", $name, " IS NULL THEN 0 ELSE (SELECT number FROM "),
            $crate::queries::lookup::partition_by_name!($queue, $name),
            concat!(" named) END AND CASE WHEN ", $name, " IS NULL THEN 9223372036854775807 ELSE (SELECT number FROM "),
            $crate::queries::lookup::partition_by_name!($queue, $name),
            " named) END ORDER BY number)"
        )
    };
}

/// The groups that are registered on a queue.
macro_rules! groups_of {
    ($queue:expr) => {
        concat!("(SELECT * FROM queen.queue_group WHERE queue_id = ", $queue, " OFFSET 0)")
    };
}

/// The registration of a group on a queue.
macro_rules! group_by_name {
    ($queue:expr, $name:expr) => {
        concat!("(SELECT * FROM queen.queue_group WHERE queue_id = ", $queue, " AND group_name = ", $name, " LIMIT 1)")
    };
}

/// The condition that the registration `g` is that of a Kafka group, and that this never reads the partition with a name.
macro_rules! is_hidden_from_group {
    ($name:expr) => {
        concat!(
            concat!("CASE WHEN g.by_kafka THEN ", $name, " !~ '^(0|[1-9][0-9]{0,4})$' AND coalesce("),
            r#"(SELECT strpos(options, '"indexing":"numbered"') > 0 FROM "#,
            $crate::queries::lookup::queue_by_id!("g.queue_id"),
            " o), false) ELSE false END"
        )
    };
}

/// The cursors of a partition.
macro_rules! cursors_of {
    ($partition:expr) => {
        concat!("(SELECT * FROM queen.cursor WHERE partition_id = ", $partition, " OFFSET 0)")
    };
}

/// The condition that a group has no cursor in a partition.
macro_rules! has_no_cursor {
    ($partition:expr, $group:expr) => {
        concat!(
            concat!("NOT EXISTS (SELECT FROM queen.cursor WHERE partition_id = ", $partition),
            concat!(" AND group_name = ", $group, " OFFSET 0)")
        )
    };
}

/// The segment of a partition that begins at an offset, and its place `at`.
macro_rules! segment_at {
    ($partition:expr, $base:expr) => {
        concat!(
            concat!("(SELECT *, ctid AS at FROM queen.segment WHERE partition_id = ", $partition),
            concat!(" AND base = ", $base, " LIMIT 1)")
        )
    };
}

/// The offset at which a reader begins who wants the messages of a partition from a time on, or null if no segment is
/// older. It is never inside a transaction that was open then. Timestamps rise with offsets, and most readers ask for a
/// recent time, so this searches from the end. With a `$condition` that is false, it reads nothing.
macro_rules! offset_at_time {
    ($partition:literal, $time:literal $(, if $condition:literal)?) => {
        concat!(
            "(SELECT coalesce(e.stable, e.next) FROM queen.segment e WHERE ",
            $(concat!($condition, " AND "),)?
            concat!("e.partition_id = ", $partition, " AND e.stamp_us < ", $time, " ORDER BY e.base DESC LIMIT 1)")
        )
    };
}

/// The first `$limit` segments of a partition from the one that holds an offset on, in order, without their data: `at`,
/// `base`, `next`, `stamp_us`, `holder` and `bytes`. With `below`, only those that end by that offset.
macro_rules! segments_from {
    ($partition:literal, $offset:literal, $limit:literal $(, below $end:literal)?) => {
        concat!(
            "(SELECT ctid AS at, base, next, stamp_us, holder, coalesce(bytes, octet_length(data)) AS bytes",
            concat!(" FROM queen.segment WHERE partition_id = ", $partition, " AND next > ", $offset),
            concat!(" AND base >= coalesce((SELECT base FROM queen.segment WHERE partition_id = ", $partition),
            concat!(" AND base <= ", $offset, " ORDER BY base DESC LIMIT 1), 0)"),
            $(concat!(" AND base < ", $end, " AND next <= ", $end),)?
            concat!(" ORDER BY base LIMIT ", $limit, ")")
        )
    };
}

/// The place of the dead letter with an id.
macro_rules! letter_place {
    ($id:expr) => {
        concat!("(SELECT ctid FROM queen.dead_letter WHERE id BETWEEN ", $id, " AND ", $id, " ORDER BY id LIMIT 1)")
    };
}

pub(crate) use cursors_of;
pub(crate) use first_pop_us;
pub(crate) use group_by_name;
pub(crate) use groups_of;
pub(crate) use has_no_cursor;
pub(crate) use is_hidden_from_group;
pub(crate) use letter_place;
pub(crate) use offset_at_time;
pub(crate) use optional_name;
pub(crate) use partition_by_id;
pub(crate) use partition_by_name;
pub(crate) use partitions_of;
pub(crate) use queue_by_id;
pub(crate) use queue_by_name;
pub(crate) use queues_of;
pub(crate) use segment_at;
pub(crate) use segments_from;
pub(crate) use with_owners;
