-- What a tenant may use of each broker. An older broker leaves these as they are.
ALTER TABLE durable_quota ADD COLUMN max_connections INTEGER CHECK (max_connections >= 0);
ALTER TABLE durable_quota ADD COLUMN max_waiting_pops INTEGER CHECK (max_waiting_pops >= 0);
ALTER TABLE durable_quota ADD COLUMN max_spool_bytes INTEGER CHECK (max_spool_bytes >= 0);

-- Each tenant's timers by time. The condition holds for all of them, and keeps other statements from choosing this index.
CREATE INDEX timer_turn ON timer (tenant, due_us) WHERE bytes >= 0;
