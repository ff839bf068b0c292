-- The queues with a target for their deliveries.
CREATE INDEX queue_with_sla ON queen.queue (created_us, id) WHERE strpos(options, '"sla":') > 0;
