-- When a group first popped by a namespace, a task or a partition, and when it was last seen to do so.
CREATE TABLE queen.first_pop (
    tenant uuid NOT NULL,
    group_name text COLLATE "C" NOT NULL,
    scope int8 NOT NULL,
    -- That of the partition, or empty. Then the next two choose the queues, and null is any.
    queue text COLLATE "C" NOT NULL,
    namespace text COLLATE "C",
    task text COLLATE "C",
    first_us int8 NOT NULL,
    seen_us int8 NOT NULL,
    PRIMARY KEY (tenant, group_name, queue, scope)
);
CREATE INDEX first_pop_seen ON queen.first_pop (seen_us);
