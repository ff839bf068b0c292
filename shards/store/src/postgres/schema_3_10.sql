-- Whether the queue was popped without a group. Only set by pops that leave no cursor.
ALTER TABLE queen.queue ADD COLUMN has_queue_mode boolean NOT NULL DEFAULT false;
