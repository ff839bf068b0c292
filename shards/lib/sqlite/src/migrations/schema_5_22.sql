-- What ties the store to its bucket: a random id, the last tokens that it has written there, and the URL.
-- `inline_us` is the timestamp up to which the bodies in rows have moved.
CREATE TABLE tier (
    cluster TEXT NOT NULL,
    tokens TEXT NOT NULL,
    location TEXT,
    inline_us INTEGER NOT NULL DEFAULT 0
) STRICT;
INSERT INTO tier (cluster, tokens) VALUES (lower(hex(randomblob(16))), lower(hex(randomblob(8))));

-- The objects in the bucket. A segment whose body is in one has the negative of its number as its holder. `tag` is the
-- random part of its name, `live_bytes` the last sum over its segments, and `changed_us` when it got its state.
CREATE TABLE object (
    number INTEGER PRIMARY KEY AUTOINCREMENT,
    tag INTEGER NOT NULL,
    state TEXT NOT NULL CHECK (state IN ('open', 'sealed', 'condemned')),
    bytes INTEGER NOT NULL,
    live_bytes INTEGER NOT NULL,
    changed_us INTEGER NOT NULL
) STRICT;
CREATE INDEX object_in_state ON object (state, changed_us);
