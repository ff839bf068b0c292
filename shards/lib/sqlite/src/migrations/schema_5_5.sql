-- What a tenant may use of durable queues; NULL is no limit.
CREATE TABLE durable_quota (
    tenant_id BLOB PRIMARY KEY CHECK (length(tenant_id) = 16),
    max_msgs_per_sec INTEGER CHECK (max_msgs_per_sec >= 0),
    max_bytes_per_sec INTEGER CHECK (max_bytes_per_sec >= 0),
    max_stored_bytes INTEGER CHECK (max_stored_bytes >= 0)
) STRICT, WITHOUT ROWID;

-- What tenants have asked of durable queues, since the broker counts it.
CREATE TABLE durable_usage (
    tenant_id BLOB PRIMARY KEY,
    requests INTEGER NOT NULL,
    messages INTEGER NOT NULL,
    bytes INTEGER NOT NULL
) STRICT, WITHOUT ROWID;
