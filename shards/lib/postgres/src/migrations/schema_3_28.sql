-- How far each tenant's users, rules and client quotas have got. `checksum` covers the entries that are no removals, and
-- is not checked while it is null. `is_open` says that further steps of a large edit are to come.
CREATE TABLE queen.access_head (
    tenant uuid PRIMARY KEY,
    version int8 NOT NULL,
    checksum int8,
    is_open boolean NOT NULL
) WITH (fillfactor = 50);

-- The latest change of each user, rule and quota, as JSON. The key begins with the entry, so that no statement which
-- reads by version chooses it.
CREATE TABLE queen.access_entry (
    tenant uuid NOT NULL,
    version int8 NOT NULL,
    entry bytea NOT NULL CHECK (length(entry) = 32),
    is_removal boolean NOT NULL,
    change text NOT NULL,
    PRIMARY KEY (entry, tenant)
);
CREATE INDEX access_entry_version ON queen.access_entry (tenant, version);

SELECT queen.grant_like_segment('queen.access_head'), queen.grant_like_segment('queen.access_entry');
