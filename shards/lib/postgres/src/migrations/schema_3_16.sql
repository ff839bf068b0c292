-- Whether the feature is being turned off, and when a broker last set out to build an index for it.
ALTER TABLE queen.feature ADD COLUMN leaving boolean NOT NULL DEFAULT false, ADD COLUMN claimed_us int8;

-- The table that has the segment's body. `data` is then a reference, and `bytes` the size of the body. The index
-- segment_of_holder is built when the feature bodiesApart is turned on.
ALTER TABLE queen.segment ADD COLUMN holder int4;

-- The tables of bodies that are in use. Appends go to the open one.
CREATE TABLE queen.holder (
    number int4 PRIMARY KEY CHECK (number BETWEEN 1 AND 64),
    state text NOT NULL DEFAULT 'spare' CHECK (state IN ('spare', 'open', 'sealed', 'condemned'))
);
CREATE UNIQUE INDEX holder_open ON queen.holder (state) WHERE state = 'open';

-- Its partitions are body_1 to body_64, each made when it is first needed. Bodies are compressed already.
CREATE TABLE queen.body (
    partition_id uuid NOT NULL,
    base int8 NOT NULL,
    holder int4 NOT NULL,
    data bytea NOT NULL
) PARTITION BY LIST (holder);
-- Not a primary key, which `pg_restore --clean` fails to drop from the partitions.
CREATE UNIQUE INDEX body_key ON queen.body (partition_id, base, holder);
ALTER TABLE queen.body ALTER COLUMN data SET STORAGE EXTERNAL;

-- Gives every role the rights on a table that it has on queen.segment.
CREATE FUNCTION queen.grant_like_segment(target regclass) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    granted record;
BEGIN
    FOR granted IN
        SELECT CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE a.grantee::regrole::text END AS role,
            string_agg(DISTINCT a.privilege_type, ', ') AS rights
        FROM pg_class c, aclexplode(coalesce(c.relacl, acldefault('r', c.relowner))) a
        WHERE c.oid = 'queen.segment'::regclass GROUP BY a.grantee
    LOOP
        EXECUTE format('GRANT %s ON %s TO %s', granted.rights, target, granted.role);
    END LOOP;
END $$;
SELECT queen.grant_like_segment('queen.holder'), queen.grant_like_segment('queen.body');

-- The next two functions run with their owner's rights, so a broker's role needs none but to read and write rows. Each
-- does only what a row of queen.holder asks for, and returns false if another transaction is in the way.

-- Makes a holder's table, unless it exists. Attaching it holds up no append. A vacuum would only write its bodies to the
-- WAL once more.
CREATE FUNCTION queen.make_body_table(wanted int4) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET lock_timeout = '300ms' AS $$
DECLARE
    name text := 'queen.body_' || wanted;
BEGIN
    PERFORM FROM queen.holder WHERE number = wanted FOR UPDATE;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    IF NOT EXISTS (SELECT FROM pg_class WHERE relname = ('body_' || wanted)::name AND relnamespace = 'queen'::regnamespace) THEN
        EXECUTE format('CREATE TABLE %s (LIKE queen.body INCLUDING STORAGE)
            WITH (autovacuum_enabled = off, toast.autovacuum_enabled = off)', name);
        -- Without a primary key, a publication would refuse the rare update of a body.
        EXECUTE format('ALTER TABLE %s REPLICA IDENTITY FULL', name);
        EXECUTE format('ALTER TABLE queen.body ATTACH PARTITION %s FOR VALUES IN (%s)', name, wanted);
        PERFORM queen.grant_like_segment(name::regclass);
    END IF;
    RETURN true;
EXCEPTION WHEN lock_not_available THEN
    RETURN false;
END $$;

-- Empties the table of a condemned holder. The lock comes first, or the search for rows would miss an append under way.
CREATE FUNCTION queen.empty_body_table(wanted int4) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET lock_timeout = '300ms' AS $$
BEGIN
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        RAISE invalid_transaction_state USING MESSAGE = 'emptying a table of bodies needs the isolation level read committed';
    END IF;
    PERFORM FROM queen.holder WHERE number = wanted AND state = 'condemned' FOR UPDATE;
    IF NOT FOUND THEN
        RETURN true;
    END IF;
    EXECUTE format('LOCK TABLE queen.body_%s', wanted);
    PERFORM FROM queen.segment WHERE holder = wanted ORDER BY bytes LIMIT 1;
    IF FOUND THEN
        UPDATE queen.holder SET state = 'sealed' WHERE number = wanted;
    ELSE
        EXECUTE format('TRUNCATE queen.body_%s', wanted);
        UPDATE queen.holder SET state = 'spare' WHERE number = wanted;
    END IF;
    RETURN true;
EXCEPTION WHEN lock_not_available THEN
    RETURN false;
END $$;

GRANT EXECUTE ON FUNCTION queen.make_body_table, queen.empty_body_table TO PUBLIC;
