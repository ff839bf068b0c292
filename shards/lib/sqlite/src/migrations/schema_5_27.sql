-- The queues with a target for their deliveries.
CREATE INDEX queue_with_sla ON queue (created_us, id) WHERE instr(options, '"sla":') > 0;
