-- Whether the queue was popped without a group. Only set by pops that leave no cursor.
ALTER TABLE queen.queue ADD COLUMN has_queue_mode boolean NOT NULL DEFAULT false;

-- Kafka's leader epochs as JSON, once the database has lost messages of the partition. A new one sets changed_us.
ALTER TABLE queen.partition ADD COLUMN leader_epochs text;
