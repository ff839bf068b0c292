-- Whether the queue was popped without a group. Only set by pops that leave no cursor.
ALTER TABLE queue ADD COLUMN has_queue_mode INTEGER NOT NULL DEFAULT 0;

-- Kafka's leader epochs as JSON, once the database has lost messages of the partition.
ALTER TABLE partition ADD COLUMN leader_epochs TEXT;
CREATE INDEX partition_with_epochs ON partition (queue_id) WHERE leader_epochs IS NOT NULL;
