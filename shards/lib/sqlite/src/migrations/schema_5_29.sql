-- How far each tenant's users, rules and client quotas have got. `checksum` covers the entries that are no removals, and
-- is not checked while it is null. `is_open` says that further steps of a large edit are to come.
CREATE TABLE access_head (
    tenant BLOB PRIMARY KEY CHECK (length(tenant) = 16),
    version INTEGER NOT NULL,
    checksum INTEGER,
    is_open INTEGER NOT NULL
) STRICT, WITHOUT ROWID;

-- The latest change of each user, rule and quota, as JSON.
CREATE TABLE access_entry (
    tenant BLOB NOT NULL,
    version INTEGER NOT NULL,
    entry BLOB NOT NULL CHECK (length(entry) = 32),
    is_removal INTEGER NOT NULL,
    change TEXT NOT NULL,
    PRIMARY KEY (tenant, version)
) STRICT, WITHOUT ROWID;
CREATE UNIQUE INDEX access_entry_name ON access_entry (tenant, entry);
