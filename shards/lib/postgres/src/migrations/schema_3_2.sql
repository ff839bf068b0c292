-- Keys with values. Each write adds a row and deletes the one before, so that the newest version is found at once,
-- however many old ones a snapshot keeps alive. The newest version of a deleted key stays for a day without a value, so
-- that later versions are higher.
CREATE TABLE queen.key_value (
    tenant uuid NOT NULL,
    namespace text COLLATE "C" NOT NULL,
    key text COLLATE "C" NOT NULL,
    version int8 NOT NULL,
    value bytea,
    expires_us int8,
    updated_us int8 NOT NULL
) WITH (autovacuum_vacuum_scale_factor = 0.05, autovacuum_vacuum_cost_delay = 0);
CREATE UNIQUE INDEX key_value_newest ON queen.key_value (tenant, namespace, key, version DESC);
CREATE INDEX key_value_expiry ON queen.key_value (expires_us) WHERE expires_us IS NOT NULL;

-- Digests of transactions that were committed a short time ago.
CREATE TABLE queen.receipt (
    tenant uuid NOT NULL,
    digest uuid NOT NULL,
    until_us int8 NOT NULL,
    PRIMARY KEY (tenant, digest)
);
CREATE INDEX receipt_until ON queen.receipt (until_us);

-- The outcome of the lane's last bundles: those that were rejected, the first part of each that did not fit, and the new
-- versions of the keys.
ALTER TABLE queen.lane ADD COLUMN rejected int8[], ADD COLUMN misfits int8[], ADD COLUMN versions int8[];
