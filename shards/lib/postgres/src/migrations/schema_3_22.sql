-- What ties the store to its bucket: a random id, the last tokens that it has written there, and the URL.
-- `inline_us` is the timestamp up to which the bodies in rows have moved. One broker at a time is the `mover`.
CREATE TABLE queen.tier (
    cluster text PRIMARY KEY,
    tokens text NOT NULL,
    location text,
    inline_us int8 NOT NULL DEFAULT 0,
    last_object int4 NOT NULL DEFAULT 0,
    mover int8,
    mover_until_us int8 NOT NULL DEFAULT 0
) WITH (fillfactor = 50);
INSERT INTO queen.tier (cluster, tokens) VALUES (md5(random()::text || clock_timestamp()), left(md5(random()::text), 16));

-- The objects in the bucket. A segment whose body is in one has the negative of its number as its holder. `tag` is the
-- random part of its name, `live_bytes` the last sum over its segments, and `changed_us` when it got its state.
CREATE TABLE queen.object (
    number int4 PRIMARY KEY,
    tag int4 NOT NULL,
    state text NOT NULL CHECK (state IN ('open', 'sealed', 'condemned')),
    bytes int8 NOT NULL,
    live_bytes int8 NOT NULL,
    changed_us int8 NOT NULL
);
CREATE INDEX object_in_state ON queen.object (state, changed_us);

SELECT queen.grant_like_segment('queen.tier'), queen.grant_like_segment('queen.object');
