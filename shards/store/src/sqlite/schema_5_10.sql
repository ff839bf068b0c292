-- Whether the queue was popped without a group. Only set by pops that leave no cursor.
ALTER TABLE queue ADD COLUMN has_queue_mode INTEGER NOT NULL DEFAULT 0;
