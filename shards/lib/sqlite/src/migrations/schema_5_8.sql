-- Partitions of deleted queues whose segments are still to be removed. An older broker leaves them for a newer one.
CREATE TABLE dropped_partition (id BLOB PRIMARY KEY) STRICT, WITHOUT ROWID;
