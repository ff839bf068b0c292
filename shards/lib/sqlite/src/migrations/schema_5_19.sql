-- The keys that a queue's payloads may be encrypted with. A row is written before the first such payload, and removed when
-- none is left. The id 0 stands for payloads that are not encrypted although the queue asks for it.
CREATE TABLE queue_key (
    queue_id BLOB NOT NULL,
    key_id INTEGER NOT NULL,
    since_us INTEGER NOT NULL,
    PRIMARY KEY (queue_id, key_id)
) STRICT, WITHOUT ROWID;
INSERT INTO queue_key SELECT id, 0, changed_us FROM queue WHERE options LIKE '%"encryption_enabled":true%';

-- Triggers follow the option, because an older release may change it too.
CREATE TRIGGER encrypted_queue_created AFTER INSERT ON queue WHEN new.options LIKE '%"encryption_enabled":true%'
BEGIN
    INSERT INTO queue_key VALUES (new.id, 0, new.changed_us);
END;
CREATE TRIGGER encryption_switched AFTER UPDATE OF options ON queue
WHEN (new.options LIKE '%"encryption_enabled":true%') <> (old.options LIKE '%"encryption_enabled":true%')
BEGIN
    DELETE FROM queue_key WHERE queue_id = new.id AND key_id = 0;
    INSERT INTO queue_key SELECT new.id, 0, new.changed_us WHERE new.options LIKE '%"encryption_enabled":true%';
END;
CREATE TRIGGER queue_keys_deleted AFTER DELETE ON queue
BEGIN
    DELETE FROM queue_key WHERE queue_id = old.id;
END;
