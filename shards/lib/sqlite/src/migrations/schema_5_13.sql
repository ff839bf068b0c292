-- The features that are on. While there is one, `user_version` is 1000 higher, so that older brokers refuse the file.
CREATE TABLE feature (name TEXT PRIMARY KEY) STRICT, WITHOUT ROWID;
