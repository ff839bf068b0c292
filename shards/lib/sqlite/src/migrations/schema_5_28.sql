-- The files that may have frames which are not applied. The first of those begins at `applied_bytes`.
CREATE TABLE journal_file (
    holder INTEGER PRIMARY KEY,
    salt INTEGER NOT NULL,
    applied_bytes INTEGER NOT NULL DEFAULT 0
) STRICT;

-- One row: the number of the last frame that is applied, and that of the last synced commit which frames may depend on.
CREATE TABLE journal (
    one INTEGER PRIMARY KEY CHECK (one = 1),
    last_frame INTEGER NOT NULL,
    last_commit INTEGER NOT NULL
) STRICT;
INSERT INTO journal (one, last_frame, last_commit) VALUES (1, 0, 0);
