-- Deleted queues whose partitions, cursors and dead letters are still to be removed. An older broker leaves them for a newer one.
CREATE TABLE dropped_queue (id BLOB PRIMARY KEY) STRICT, WITHOUT ROWID;
