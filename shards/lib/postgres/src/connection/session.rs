//! One connection and its statements.

use std::{
    cell::{Cell, OnceCell, RefCell},
    future::poll_fn,
    io,
    pin::{Pin, pin},
    rc::Rc,
    task::{Context, Poll},
};

use futures_util::{
    TryStreamExt,
    future::{join, join3, try_join_all},
};
use hashbrown::HashMap;
use queen_coop as coop;
use queen_runtime::{self as rt, Notify};
use tokio_postgres::{
    Client, Row, RowStream, Statement,
    error::{DbError, Severity, SqlState},
    types::{ToSql, Type},
};

use super::{
    encoding::UNENCODABLE_NAME,
    faults::{Faults, is_about_rows},
    settings::{BEGIN, SERVER_CHANGED},
    silence::{BYTES_PER_CHECK, MARK_LARGE, Progress},
    standby,
};

/// A statement, with the types of its parameters.
#[derive(Debug)]
pub(crate) struct Sql {
    pub(crate) text: &'static str,
    pub(crate) types: &'static [Type],
}

/// Why a statement failed.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) enum QueryError {
    /// It conflicted with another statement, or the connection is of no use any more. Nothing was done; retry it at once.
    Conflict(Box<str>),
    /// The connection was lost. The statement may have been executed, and the standby may lack it all the same.
    ConnectionLost(Box<str>),
    /// The server cannot execute it, whatever the rows. Nothing was done.
    Unavailable(Box<str>),
    /// The server rejects some of the rows, and might accept the others. Nothing was done.
    Rejected(Box<str>),
    /// Its rows name bodies in the bucket, which cannot be read now.
    Bucket(Box<str>),
}

impl QueryError {
    fn of(error: &tokio_postgres::Error) -> Self {
        let text = error_text(error);
        let Some(db_error) = error.as_db_error() else {
            // A value that cannot be encoded or decoded is not a failure of the connection.
            let converted = std::error::Error::source(error).is_some_and(|source| !source.is::<io::Error>());
            return if converted { Self::Rejected(text) } else { Self::ConnectionLost(text) };
        };
        if !matches!(db_error.parsed_severity(), Some(Severity::Error) | None) {
            // FATAL and PANIC close the connection, possibly in the middle of a commit.
            return Self::ConnectionLost(text);
        }
        let code = db_error.code();
        if [SqlState::T_R_SERIALIZATION_FAILURE, SqlState::T_R_DEADLOCK_DETECTED].contains(code) {
            return Self::Conflict(text);
        }
        if *code == SqlState::UNTRANSLATABLE_CHARACTER {
            return Self::Rejected(format!("{UNENCODABLE_NAME}: {text}").into());
        }
        // Damage to a page or an index affects only the rows in it.
        let is_about_rows = code.code().get(..2).is_some_and(is_about_rows)
            || [SqlState::DATA_CORRUPTED, SqlState::INDEX_CORRUPTED].contains(code);
        if is_about_rows { Self::Rejected(text) } else { Self::Unavailable(text) }
    }
}

/// Errors for a prepared statement that the server does not know, that belongs to another client, or that no longer
/// fits the tables. Nothing was done; a retry on a new connection may succeed.
const STALE_STATEMENT: [SqlState; 4] = [
    SqlState::INVALID_SQL_STATEMENT_NAME,
    SqlState::DUPLICATE_PSTATEMENT,
    SqlState::PROTOCOL_VIOLATION,
    SqlState::FEATURE_NOT_SUPPORTED,
];

/// Whether a statement has come to a server that is not the primary, or not any more.
fn is_from_wrong_server(error: &DbError) -> bool {
    let code = error.code();
    *code == SqlState::READ_ONLY_SQL_TRANSACTION
        || *code == SqlState::UNDEFINED_OBJECT && error.message().contains(SERVER_CHANGED)
}

/// The text of an error with its causes.
pub(crate) fn error_text(error: &tokio_postgres::Error) -> Box<str> {
    if let Some(db_error) = error.as_db_error() {
        return format!("{} ({})", db_error.message(), db_error.code().code()).into();
    }
    let mut text = error.to_string();
    let mut cause = std::error::Error::source(error);
    while let Some(inner) = cause {
        let inner_text = inner.to_string();
        if !text.contains(&inner_text) {
            text = format!("{text}: {inner_text}");
        }
        cause = inner.source();
    }
    text.into()
}

/// A connection. Concurrent statements are pipelined: each is sent without waiting for the results of those before it.
pub(crate) struct Session {
    client: Client,
    /// Closes the socket.
    cut: Rc<Notify>,
    progress: Rc<Progress>,
    /// The id of its server process, unless it goes through a pooler.
    process: Option<i32>,
    faults: Rc<Faults>,
    /// Prepared statements by their text; `None` if statements must not be prepared.
    statements: Option<RefCell<HashMap<&'static str, Statement>>>,
    /// How many statements are being prepared.
    preparing: Cell<u32>,
    /// Behind a pooler, the statements that begin each transaction.
    begin: Option<String>,
    /// Whether [`begin`](Self::begin) has opened a transaction.
    in_transaction: Cell<bool>,
    /// Whether it must not be used any more: it was cut, or it leads to the wrong server, or a prepared statement was
    /// gone or replaced. In the last case another client uses the connection too.
    is_stale: Cell<bool>,
    /// Whether each commit is followed by a check that the server has a standby, and whether one of those has failed.
    requires_standby: bool,
    lacks_standby: Cell<bool>,
    /// What the server has said about that, once it was asked.
    pub(crate) system_identifier: OnceCell<Option<String>>,
    /// Limits the optimistic updates that run at once. Of those for one row, all but one have to start again.
    pub(crate) updates: tokio::sync::Semaphore,
}

const UPDATES_MAX: usize = 4;

impl Session {
    /// A new connection. Behind a pooler, `begin` is what begins a transaction with the connection's settings.
    pub(crate) fn new(
        client: Client,
        cut: Rc<Notify>,
        progress: Rc<Progress>,
        process: Option<i32>,
        faults: Rc<Faults>,
        prepares: bool,
        begin: Option<String>,
    ) -> Self {
        let statements = prepares.then(RefCell::default);
        Self {
            client,
            cut,
            progress,
            process,
            faults,
            statements,
            preparing: Cell::new(0),
            updates: tokio::sync::Semaphore::new(UPDATES_MAX),
            begin,
            in_transaction: Cell::new(false),
            is_stale: Cell::new(false),
            requires_standby: false,
            lacks_standby: Cell::new(false),
            system_identifier: OnceCell::new(),
        }
    }

    /// Whether it goes through a pooler, which keeps no settings.
    pub(crate) fn is_pooled(&self) -> bool {
        self.begin.is_some()
    }

    pub(crate) fn progress(&self) -> &Progress {
        &self.progress
    }

    pub(crate) fn process(&self) -> Option<i32> {
        self.process
    }

    /// Behind a pooler, runs this statement too at the start of each transaction.
    pub(crate) fn guard_transactions(&mut self, statement: &str) {
        self.begin = self.begin.take().map(|begin| format!("{begin}; {statement}"));
    }

    /// From now on, whatever ends while the server has no synchronous standby is in doubt, as if the connection was lost.
    pub(crate) fn require_standby(&mut self) {
        self.requires_standby = true;
    }

    /// Sends statements that may commit, and behind them the check for the standby.
    async fn committing<T>(
        &self,
        work: impl Future<Output = Result<T, tokio_postgres::Error>>,
    ) -> Result<T, tokio_postgres::Error> {
        if !self.requires_standby {
            return work.await;
        }
        let (done, checked) = join(work, self.client.batch_execute(standby::REQUIRE)).await;
        let done = done?;
        if checked.as_ref().is_err_and(|error| error.as_db_error().is_some()) {
            self.lacks_standby.set(true);
            self.cut();
        }
        checked.map(|()| done)
    }

    /// Whether a statement waits to be prepared. One that is prepared already would overtake it.
    pub(crate) fn is_preparing(&self) -> bool {
        self.preparing.get() > 0
    }

    /// Whether it must not be used any more.
    pub(crate) fn is_closed(&self) -> bool {
        self.is_stale.get() || self.client.is_closed()
    }

    /// Closes it at once. Statements under way fail with [`QueryError::ConnectionLost`].
    pub(crate) fn cut(&self) {
        self.is_stale.set(true);
        self.cut.notify();
    }

    /// Runs a statement that some servers refuse. Its error is neither logged nor counted.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub(crate) async fn query_quietly(&self, sql: &Sql) -> Result<Vec<Row>, QueryError> {
        self.try_query(sql, &[]).await.map_err(|error| match error.as_db_error() {
            Some(db_error) if is_from_wrong_server(db_error) => QueryError::ConnectionLost(error_text(&error)),
            _ => QueryError::of(&error),
        })
    }

    /// Runs a statement in a transaction of its own, and returns its rows once that has committed.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub(crate) async fn query(&self, sql: &Sql, parameters: &[&(dyn ToSql + Sync)]) -> Result<Vec<Row>, QueryError> {
        self.try_query(sql, parameters).await.map_err(|error| self.query_error(&error))
    }

    async fn try_query(
        &self,
        sql: &Sql,
        parameters: &[&(dyn ToSql + Sync)],
    ) -> Result<Vec<Row>, tokio_postgres::Error> {
        debug_assert_eq!(sql.types.len(), parameters.len(), "{}", sql.text);
        let _waiting = self.progress.wait();
        let statement = self.prepared(sql).await?;
        let run = async {
            if let Some(statement) = &statement {
                return collect(self.client.query_raw(statement, parameters.iter().copied()).await?).await;
            }
            let typed: Vec<_> = parameters.iter().copied().zip(sql.types.iter().cloned()).collect();
            collect(self.client.query_typed_raw(sql.text, typed).await?).await
        };
        if self.in_transaction.get() {
            return run.await;
        }
        let alone = async {
            let Some(begin) = &self.begin else { return run.await };
            // Each is sent when it is first polled, so all three take one round trip.
            let (begun, rows, committed) =
                join3(self.client.batch_execute(begin), run, self.client.batch_execute("COMMIT")).await;
            begun?;
            let rows = rows?;
            committed.map(|()| rows)
        };
        self.committing(alone).await
    }

    /// The prepared statement, if statements may be prepared.
    async fn prepared(&self, sql: &Sql) -> Result<Option<Statement>, tokio_postgres::Error> {
        let Some(statements) = &self.statements else { return Ok(None) };
        let known = statements.borrow().get(sql.text).cloned();
        if known.is_some() {
            return Ok(known);
        }
        let statement = counted(&self.preparing, self.client.prepare_typed(sql.text, sql.types)).await?;
        statements.borrow_mut().insert(sql.text, statement.clone());
        Ok(Some(statement))
    }

    /// Sends several independent statements together and returns the rows of each.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub(crate) async fn queries<const N: usize>(
        &self,
        asked: [(&Sql, &[&(dyn ToSql + Sync)]); N],
    ) -> Result<[Vec<Row>; N], QueryError> {
        let rows = try_join_all(asked.map(|(sql, parameters)| self.query(sql, parameters))).await?;
        Ok(rows.try_into().expect("each statement has its rows"))
    }

    /// The same, where each statement has to begin after those before it.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub(crate) async fn queries_in_order<const N: usize>(
        &self,
        asked: [(&Sql, &[&(dyn ToSql + Sync)]); N],
    ) -> Result<[Vec<Row>; N], QueryError> {
        let _waiting = self.progress.wait();
        self.prepare_all(&asked).await?;
        self.queries(asked).await
    }

    /// A statement that is prepared already would overtake one that is not.
    pub(crate) async fn prepare_all(&self, steps: &[(&Sql, &[&(dyn ToSql + Sync)])]) -> Result<(), QueryError> {
        let prepared = try_join_all(steps.iter().map(|(sql, _)| self.prepared(sql))).await;
        prepared.map(drop).map_err(|error| self.query_error(&error))
    }

    /// Runs statements in one transaction, which takes one round trip, and returns the rows of each.
    ///
    /// # Errors
    /// See [`QueryError`]. Nothing was done, unless the connection was lost.
    pub(crate) async fn transaction(
        &self,
        steps: &[(&Sql, &[&(dyn ToSql + Sync)])],
    ) -> Result<Vec<Vec<Row>>, QueryError> {
        self.transaction_of(0, steps).await
    }

    /// The same for about this many bytes of parameters. If they are many, those who wait for its locks give them more time to
    /// arrive before they [end it](super::silence).
    ///
    /// # Errors
    /// As for [`transaction`](Self::transaction).
    pub(crate) async fn transaction_of(
        &self,
        bytes: usize,
        steps: &[(&Sql, &[&(dyn ToSql + Sync)])],
    ) -> Result<Vec<Vec<Row>>, QueryError> {
        let _waiting = self.progress.wait();
        self.prepare_all(steps).await?;
        let begin = self.begin.as_deref().unwrap_or(BEGIN);
        let marked = (bytes as u64 >= 2 * BYTES_PER_CHECK).then(|| format!("{begin}; {MARK_LARGE}"));
        let mut begin = pin!(self.batch(marked.as_deref().unwrap_or(begin)));
        let mut queries: Vec<_> =
            steps.iter().map(|(sql, parameters)| (Box::pin(self.query(sql, parameters)), None)).collect();
        let mut commit = pin!(self.batch("COMMIT"));
        let (mut begun, mut committed) = (None, None);
        poll_fn(|cx| {
            // Each is sent when it is first polled. Nothing else is sent on this connection in between.
            self.in_transaction.set(true);
            let mut is_ready = poll_once(begin.as_mut(), &mut begun, cx);
            for (query, rows) in &mut queries {
                is_ready &= poll_once(query.as_mut(), rows, cx);
            }
            is_ready &= poll_once(commit.as_mut(), &mut committed, cx);
            self.in_transaction.set(false);
            if is_ready { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
        begun.expect("all are ready")?;
        let rows = queries.into_iter().map(|(_, rows)| rows.expect("all are ready")).collect::<Result<_, _>>()?;
        committed.expect("all are ready")?;
        Ok(rows)
    }

    /// Begins a transaction that covers all statements until [`end`](Self::end). The connection must not be shared.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub(crate) async fn begin(&self) -> Result<(), QueryError> {
        self.batch(self.begin.as_deref().unwrap_or(BEGIN)).await?;
        self.in_transaction.set(true);
        Ok(())
    }

    /// Commits the transaction or rolls it back.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub(crate) async fn end(&self, commit: bool) -> Result<(), QueryError> {
        self.in_transaction.set(false);
        self.batch(if commit { "COMMIT" } else { "ROLLBACK" }).await
    }

    /// Runs several statements without parameters, as one transaction unless they contain their own.
    ///
    /// # Errors
    /// See [`QueryError`].
    pub(crate) async fn batch(&self, sql: &str) -> Result<(), QueryError> {
        let _waiting = self.progress.wait();
        self.committing(self.client.batch_execute(sql)).await.map_err(|error| self.query_error(&error))
    }

    fn query_error(&self, error: &tokio_postgres::Error) -> QueryError {
        if self.lacks_standby.get() {
            return QueryError::ConnectionLost(standby::MISSING.into());
        }
        let failure = QueryError::of(error);
        match (failure, error.as_db_error()) {
            (QueryError::Unavailable(reason) | QueryError::Rejected(reason), Some(db_error))
                if is_from_wrong_server(db_error)
                    || self.statements.is_some() && STALE_STATEMENT.contains(db_error.code()) =>
            {
                self.faults.statement(db_error);
                self.is_stale.set(true);
                QueryError::Conflict(reason)
            }
            (failure @ (QueryError::Unavailable(_) | QueryError::Rejected(_)), Some(db_error)) => {
                self.faults.statement(db_error);
                failure
            }
            (failure @ QueryError::ConnectionLost(_), _) => {
                self.faults.connection(None);
                failure
            }
            (failure, _) => failure,
        }
    }
}

/// Collects rows, and lets other tasks run in between. One list that grew would be moved in one piece.
async fn collect(rows: RowStream) -> Result<Vec<Row>, tokio_postgres::Error> {
    const CHUNK_ROWS: usize = 256;
    let (mut rows, mut full, mut last) = (pin!(rows), Vec::new(), Vec::new());
    while let Some(row) = rows.try_next().await? {
        if last.len() == CHUNK_ROWS {
            full.push(std::mem::take(&mut last));
            coop::spend(CHUNK_ROWS / 2);
            rt::yield_if_spent().await;
        }
        last.push(row);
    }
    if full.is_empty() {
        return Ok(last);
    }
    let mut all = Vec::with_capacity(full.len() * CHUNK_ROWS + last.len());
    for chunk in full.into_iter().chain([last]) {
        coop::spend_bytes(size_of_val(&chunk[..]));
        all.extend(chunk);
        rt::yield_if_spent().await;
    }
    Ok(all)
}

/// Counts `work` until it ends or is dropped, as [`Session::queries`] drops the others when a statement fails.
async fn counted<T>(count: &Cell<u32>, work: impl Future<Output = T>) -> T {
    struct Guard<'a>(&'a Cell<u32>);
    impl Drop for Guard<'_> {
        fn drop(&mut self) {
            self.0.update(|count| count - 1);
        }
    }
    count.update(|count| count + 1);
    let _guard = Guard(count);
    work.await
}

/// Polls a future unless its output is there already. True once it is.
fn poll_once<F: Future>(future: Pin<&mut F>, output: &mut Option<F::Output>, cx: &mut Context<'_>) -> bool {
    if output.is_none()
        && let Poll::Ready(ready) = future.poll(cx)
    {
        *output = Some(ready);
    }
    output.is_some()
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_statement_that_is_dropped_while_it_is_prepared_no_longer_counts() {
        let count = Cell::new(0);
        let mut preparing = Box::pin(counted(&count, std::future::pending::<()>()));
        assert_eq!((preparing.as_mut().now_or_never(), count.get()), (None, 1));
        drop(preparing);
        assert_eq!(count.get(), 0);
    }
}
