-- When a group first popped by a namespace, a task or a partition, and when it was last seen to do so.
CREATE TABLE first_pop (
    tenant BLOB NOT NULL,
    group_name TEXT NOT NULL,
    scope INTEGER NOT NULL,
    queue TEXT NOT NULL,
    first_us INTEGER NOT NULL,
    seen_us INTEGER NOT NULL,
    UNIQUE (tenant, group_name, scope)
) STRICT;
CREATE INDEX first_pop_seen ON first_pop (seen_us);
