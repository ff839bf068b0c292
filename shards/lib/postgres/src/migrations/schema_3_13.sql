-- The features that are on. While there is one, `state.version` is 1000 higher, so that older brokers refuse the schema.
CREATE TABLE queen.feature (name text COLLATE "C" PRIMARY KEY);

-- The last sign of life that a broker from before features has given through each server process.
CREATE TABLE queen.older_broker (
    pid int4 PRIMARY KEY,
    role text NOT NULL,
    address inet,
    -- Whether the sign was its start. It closes that connection, and may open no other for a minute.
    has_just_started boolean NOT NULL,
    seen_us int8 NOT NULL
) WITH (fillfactor = 50);
-- The last start before this migration, unless something was written since.
INSERT INTO queen.older_broker
SELECT 0, '', NULL, true, s.probed_us FROM queen.state s
WHERE CASE WHEN s.probed_us > (extract(epoch FROM now()) - 3600) * 1000000 THEN
    NOT EXISTS (SELECT FROM queen.lane WHERE now_us > s.probed_us)
    AND NOT EXISTS (SELECT FROM queen.queue WHERE changed_us > s.probed_us)
    AND NOT EXISTS (SELECT FROM queen.kafka_node WHERE written_us > s.probed_us) END;

-- Notes a sign of life of such a broker. Once a feature is on, its statement fails instead. It then checks the version,
-- which it does not do for a new connection, and stops using the database. Its role needs no rights on the two tables.
CREATE FUNCTION queen.meet_older_broker() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    now_us int8 := extract(epoch FROM clock_timestamp()) * 1000000;
BEGIN
    IF current_setting('application_name') !~ '^queen (commit|change|load|read|watch)( \(|$)' THEN
        RETURN NULL;
    END IF;
    IF EXISTS (SELECT FROM queen.feature) THEN
        RAISE object_not_in_prerequisite_state
            USING MESSAGE = 'the store has a feature that this broker does not know: upgrade this broker';
    END IF;
    IF TG_TABLE_NAME = 'state' THEN
        DELETE FROM queen.older_broker WHERE pid IN (
            SELECT pid FROM queen.older_broker WHERE seen_us < now_us - 3600000000 FOR UPDATE SKIP LOCKED);
    END IF;
    INSERT INTO queen.older_broker
    VALUES (pg_backend_pid(), session_user, inet_client_addr(), TG_TABLE_NAME = 'state', now_us)
    ON CONFLICT (pid) DO UPDATE SET role = excluded.role, address = excluded.address,
        has_just_started = excluded.has_just_started, seen_us = excluded.seen_us;
    RETURN NULL;
END $$;

-- Newer brokers set `queen.features`. This trigger runs behind the lock on the row, which whoever turns a feature on holds.
CREATE TRIGGER meet_older_broker AFTER UPDATE OF probed_us ON queen.state
    WHEN (coalesce(current_setting('queen.features', true), '') = '') EXECUTE FUNCTION queen.meet_older_broker();
-- Pops and acks. Even an idle broker looks for old lanes to delete once a minute.
CREATE TRIGGER meet_older_broker BEFORE INSERT OR UPDATE OR DELETE ON queen.lane
    WHEN (coalesce(current_setting('queen.features', true), '') = '') EXECUTE FUNCTION queen.meet_older_broker();
-- New partitions, and retention.
CREATE TRIGGER meet_older_broker BEFORE INSERT OR UPDATE OF log_start ON queen.partition
    WHEN (coalesce(current_setting('queen.features', true), '') = '') EXECUTE FUNCTION queen.meet_older_broker();
-- The heartbeats of a Kafka cluster.
CREATE TRIGGER meet_older_broker BEFORE INSERT ON queen.kafka_node
    WHEN (coalesce(current_setting('queen.features', true), '') = '') EXECUTE FUNCTION queen.meet_older_broker();
