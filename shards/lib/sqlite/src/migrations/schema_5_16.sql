-- The file that holds a segment's body, if that is not in `data`. `bytes` then has its size.
-- This is what ALTER TABLE does, except that it would also read the whole table, because that is strict.
PRAGMA writable_schema = ON;
UPDATE sqlite_schema SET sql = replace(sql, ') STRICT', ', holder INTEGER) STRICT') WHERE name = 'segment';
PRAGMA writable_schema = RESET;

-- Tells this store from any other, so that a backup never replaces that of another.
ALTER TABLE state ADD COLUMN store_id BLOB;
UPDATE state SET store_id = randomblob(16);

-- Set while a feature is being turned off.
ALTER TABLE feature ADD COLUMN leaving INTEGER NOT NULL DEFAULT 0;

-- The files in bodies/. No number is used twice. `bytes` is the size of a sealed one. `live_bytes` is the last sum
-- over its segments, and `has_lost` is set when one of them has gone since.
CREATE TABLE holder (
    number INTEGER PRIMARY KEY AUTOINCREMENT,
    state TEXT NOT NULL,
    bytes INTEGER NOT NULL DEFAULT 0,
    live_bytes INTEGER,
    has_lost INTEGER NOT NULL DEFAULT 0
) STRICT;
