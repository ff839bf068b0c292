-- Commits lock this table before any of the three below.
LOCK TABLE queen.lane IN ACCESS EXCLUSIVE MODE;

-- A published table refuses updates and deletions unless it has a replica identity, which by default is its primary key.
ALTER TABLE queen.key_value REPLICA IDENTITY USING INDEX key_value_newest;
ALTER TABLE queen.timer REPLICA IDENTITY USING INDEX timer_name;
ALTER TABLE queen.body REPLICA IDENTITY FULL;

-- Logical replication copies rows, but not the sequences that have numbered them. This raises each sequence to the highest
-- number in use. It runs with its owner's rights, and never lowers one.
CREATE FUNCTION queen.raise_sequences() RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    used record;
BEGIN
    PERFORM pg_advisory_xact_lock(1366648167, 1);
    FOR used IN
        SELECT pg_get_serial_sequence(name, 'number')::regclass AS sequence, highest FROM (VALUES
            ('queen.partition',
                (SELECT max((SELECT max(number) FROM queen.partition WHERE queue_id = q.id)) FROM queen.queue q)),
            ('queen.kafka_staged_offset', (SELECT max(number) FROM queen.kafka_staged_offset)),
            ('queen.trace', (SELECT max(number) FROM queen.trace)),
            -- No index has the numbers of timers in order, so all are read only if a sample shows the need.
            ('queen.timer', (SELECT max(number) FROM queen.timer WHERE
                (SELECT max(number) FROM (SELECT number FROM queen.timer ORDER BY due_us DESC LIMIT 1000) latest)
                > coalesce(pg_sequence_last_value(pg_get_serial_sequence('queen.timer', 'number')), 0)))
        ) t(name, highest)
    LOOP
        IF used.highest > coalesce(pg_sequence_last_value(used.sequence), 0) THEN
            PERFORM setval(used.sequence, used.highest);
        END IF;
    END LOOP;
END $$;
GRANT EXECUTE ON FUNCTION queen.raise_sequences TO PUBLIC;
