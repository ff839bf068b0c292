-- What a tenant may use of each broker. An older broker leaves these as they are.
ALTER TABLE queen.durable_quota
    ADD COLUMN max_connections int8 CHECK (max_connections >= 0),
    ADD COLUMN max_waiting_pops int8 CHECK (max_waiting_pops >= 0),
    ADD COLUMN max_spool_bytes int8 CHECK (max_spool_bytes >= 0);

-- Each tenant's timers by time. The condition holds for all of them, and keeps other statements from choosing this index.
-- The expression keeps its own statement from choosing timer_due.
CREATE INDEX timer_turn ON queen.timer (tenant, (due_us + 0), number) WHERE bytes >= 0;
