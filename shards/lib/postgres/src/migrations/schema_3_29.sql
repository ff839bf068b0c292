-- The queries of streams. `bytes`, here and below, is what a row counts toward its tenant's limit.
CREATE TABLE queen.stream_query (
    id uuid PRIMARY KEY,
    tenant uuid NOT NULL,
    name text COLLATE "C" NOT NULL,
    source_queue text COLLATE "C" NOT NULL,
    config_hash text NOT NULL,
    bytes int8 NOT NULL,
    UNIQUE (tenant, name)
);

-- Their state. `value` is JSON or its sealed form. No indexed column changes and pages keep room, so that an update stays
-- in its page.
CREATE TABLE queen.stream_state (
    partition_id uuid NOT NULL,
    query_id uuid NOT NULL,
    key bytea NOT NULL,
    window_end int8,
    updated_us int8 NOT NULL,
    bytes int8 NOT NULL,
    value bytea NOT NULL,
    PRIMARY KEY (partition_id, query_id, key)
) WITH (fillfactor = 70, autovacuum_vacuum_scale_factor = 0.05);
CREATE INDEX stream_state_of_query ON queen.stream_state (query_id, partition_id);

SELECT queen.grant_like_segment('queen.stream_query'), queen.grant_like_segment('queen.stream_state');
