-- The keys that a queue's payloads may be encrypted with. A row is written before the first such payload, and removed when
-- none is left. The id 0 stands for payloads that are not encrypted although the queue asks for it.
CREATE TABLE queen.queue_key (
    queue_id uuid NOT NULL,
    key_id int8 NOT NULL,
    since_us int8 NOT NULL,
    PRIMARY KEY (queue_id, key_id)
);

-- When a broker last said that it writes with a key, and which of those brokers moves old payloads to that key.
CREATE TABLE queen.key_writer (
    key_id int8 PRIMARY KEY,
    seen_us int8 NOT NULL,
    leader int8,
    leader_seen_us int8 NOT NULL DEFAULT 0
) WITH (fillfactor = 10);

-- Triggers follow the option, because an older release may change it too. Its role needs no rights on the table.
CREATE FUNCTION queen.follow_encryption() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF TG_OP = 'DELETE' THEN
        DELETE FROM queen.queue_key WHERE queue_id = OLD.id;
    ELSIF NEW.options LIKE '%"encryption_enabled":true%' THEN
        INSERT INTO queen.queue_key VALUES (NEW.id, 0, extract(epoch FROM clock_timestamp()) * 1000000)
        ON CONFLICT (queue_id, key_id) DO UPDATE SET since_us = excluded.since_us;
    ELSE
        DELETE FROM queen.queue_key WHERE queue_id = NEW.id AND key_id = 0;
    END IF;
    RETURN NULL;
END $$;
CREATE TRIGGER encrypted_queue_created AFTER INSERT ON queen.queue FOR EACH ROW
    WHEN (NEW.options LIKE '%"encryption_enabled":true%') EXECUTE FUNCTION queen.follow_encryption();
CREATE TRIGGER encryption_switched AFTER UPDATE OF options ON queen.queue FOR EACH ROW
    WHEN ((NEW.options LIKE '%"encryption_enabled":true%') <> (OLD.options LIKE '%"encryption_enabled":true%'))
    EXECUTE FUNCTION queen.follow_encryption();
CREATE TRIGGER queue_keys_deleted AFTER DELETE ON queen.queue FOR EACH ROW EXECUTE FUNCTION queen.follow_encryption();

INSERT INTO queen.queue_key
SELECT id, 0, extract(epoch FROM clock_timestamp()) * 1000000 FROM queen.queue
WHERE options LIKE '%"encryption_enabled":true%';
