-- Keys with values. The newest version of a deleted key stays for a day without a value, so that later versions are
-- higher.
CREATE TABLE key_value (
    tenant BLOB NOT NULL,
    namespace TEXT NOT NULL,
    key TEXT NOT NULL,
    version INTEGER NOT NULL,
    value BLOB,
    expires_us INTEGER,
    updated_us INTEGER NOT NULL,
    PRIMARY KEY (tenant, namespace, key)
) STRICT, WITHOUT ROWID;
CREATE INDEX key_value_expiry ON key_value (expires_us) WHERE expires_us IS NOT NULL;

-- Digests of transactions that were committed a short time ago.
CREATE TABLE receipt (
    tenant BLOB NOT NULL,
    digest BLOB NOT NULL,
    until_us INTEGER NOT NULL,
    PRIMARY KEY (tenant, digest)
) STRICT, WITHOUT ROWID;
CREATE INDEX receipt_until ON receipt (until_us);
