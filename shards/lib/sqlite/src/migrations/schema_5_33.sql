-- When a group first popped by a namespace, a task or a partition, and when it was last seen to do so.
CREATE TABLE first_pop (
    tenant BLOB NOT NULL,
    group_name TEXT NOT NULL,
    scope INTEGER NOT NULL,
    -- That of the partition, or empty. Then the next two choose the queues, and null is any.
    queue TEXT NOT NULL,
    namespace TEXT,
    task TEXT,
    first_us INTEGER NOT NULL,
    seen_us INTEGER NOT NULL,
    UNIQUE (tenant, group_name, queue, scope)
) STRICT;
CREATE INDEX first_pop_seen ON first_pop (seen_us);
