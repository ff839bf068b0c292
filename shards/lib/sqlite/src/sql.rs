//! Runs a statement from the cache of its connection, in one call.

use rusqlite::{Connection, OptionalExtension, Params, Result, Row};

/// Unlike the connection's own `execute` and `query_row`, these compile a statement only once.
pub(crate) trait Sql {
    /// Returns how many rows it has changed.
    fn change(&self, sql: &str, parameters: impl Params) -> Result<usize>;

    /// Whether there is any row.
    fn has_row(&self, sql: &str, parameters: impl Params) -> Result<bool>;

    /// Reads all rows.
    fn all<T>(&self, sql: &str, parameters: impl Params, read: impl FnMut(&Row<'_>) -> Result<T>) -> Result<Vec<T>>;

    /// Reads the first row, which has to exist.
    fn one<T>(&self, sql: &str, parameters: impl Params, read: impl FnOnce(&Row<'_>) -> Result<T>) -> Result<T>;

    /// Reads the first row, if there is one.
    fn first<T>(
        &self,
        sql: &str,
        parameters: impl Params,
        read: impl FnOnce(&Row<'_>) -> Result<T>,
    ) -> Result<Option<T>> {
        self.one(sql, parameters, read).optional()
    }
}

impl Sql for Connection {
    fn change(&self, sql: &str, parameters: impl Params) -> Result<usize> {
        self.prepare_cached(sql)?.execute(parameters)
    }

    fn has_row(&self, sql: &str, parameters: impl Params) -> Result<bool> {
        self.prepare_cached(sql)?.exists(parameters)
    }

    fn all<T>(&self, sql: &str, parameters: impl Params, read: impl FnMut(&Row<'_>) -> Result<T>) -> Result<Vec<T>> {
        self.prepare_cached(sql)?.query_map(parameters, read)?.collect()
    }

    fn one<T>(&self, sql: &str, parameters: impl Params, read: impl FnOnce(&Row<'_>) -> Result<T>) -> Result<T> {
        self.prepare_cached(sql)?.query_row(parameters, read)
    }
}
