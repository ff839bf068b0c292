-- How often a segment's body was replaced; NULL is never. See schema_5_16.sql for why this is no ALTER TABLE.
PRAGMA writable_schema = ON;
UPDATE sqlite_schema SET sql = replace(sql, ') STRICT', ', body_revision INTEGER) STRICT') WHERE name = 'segment';
PRAGMA writable_schema = RESET;
-- What the last compaction has left in a partition, as JSON.
ALTER TABLE partition ADD COLUMN compaction TEXT;
