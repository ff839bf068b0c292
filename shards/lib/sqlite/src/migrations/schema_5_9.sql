-- How often the leases on a cursor's messages have expired, by offset. An older broker leaves it as it is.
ALTER TABLE cursor ADD COLUMN expiries BLOB;
