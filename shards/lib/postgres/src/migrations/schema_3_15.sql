-- When a cursor last moved, to tell whether it or a facade's key is the later commit. Older brokers leave it as it is.
ALTER TABLE queen.cursor ADD COLUMN moved_us int8;
