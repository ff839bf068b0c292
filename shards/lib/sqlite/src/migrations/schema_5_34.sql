-- The checksum of a body that lies in its row. See schema_5_16.sql for why this is no ALTER TABLE.
PRAGMA writable_schema = ON;
UPDATE sqlite_schema SET sql = replace(sql, ') STRICT', ', body_sum INTEGER) STRICT') WHERE name = 'segment';
PRAGMA writable_schema = RESET;
