-- What a tenant may use of durable queues; NULL is no limit.
CREATE TABLE queen.durable_quota (
    tenant_id uuid PRIMARY KEY,
    max_msgs_per_sec int8 CHECK (max_msgs_per_sec >= 0),
    max_bytes_per_sec int8 CHECK (max_bytes_per_sec >= 0),
    max_stored_bytes int8 CHECK (max_stored_bytes >= 0)
);

-- What tenants have asked of durable queues, over all brokers and since they count it. Every broker adds to it all the
-- time, so its pages keep room for updates.
CREATE TABLE queen.durable_usage (
    tenant_id uuid PRIMARY KEY,
    requests int8 NOT NULL,
    messages int8 NOT NULL,
    bytes int8 NOT NULL
) WITH (fillfactor = 20, autovacuum_vacuum_threshold = 1000, autovacuum_vacuum_cost_delay = 0);
