-- The delay before a failed message's next attempt. It names the version of the cursor with which it counts.
ALTER TABLE cursor ADD COLUMN delay BLOB;
