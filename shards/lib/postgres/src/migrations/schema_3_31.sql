-- With leases per message, the number of a cursor's unfinished messages and their spans. Those are mostly random ids, and
-- not worth compressing at each write.
ALTER TABLE queen.cursor ADD COLUMN unfinished int8, ADD COLUMN spans bytea;
ALTER TABLE queen.cursor ALTER COLUMN spans SET STORAGE EXTERNAL;
