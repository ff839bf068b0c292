-- A commit with many keys takes one lock for all keys instead of one for each. Older brokers do not know that lock, so
-- this takes it for them in shared mode. Before they read any key, they note the time in their lane's row.
CREATE FUNCTION queen.share_key_lock() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    PERFORM pg_catalog.pg_advisory_xact_lock_shared(1366648165, 1);
    RETURN NULL;
END $$;
CREATE TRIGGER share_key_lock AFTER UPDATE OF now_us ON queen.lane
    FOR EACH ROW WHEN (NEW.batch = OLD.batch) EXECUTE FUNCTION queen.share_key_lock();
ALTER TABLE queen.lane ENABLE ALWAYS TRIGGER share_key_lock;
