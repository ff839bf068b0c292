//! Raises the sequences of a store that logical replication has copied. Otherwise new rows would get numbers that are in
//! use. It runs when a broker starts, and when one is the first on a run of the server.

use crate::connection::session::{QueryError, Session, Sql};

const RAISE: Sql = Sql { text: "SELECT queen.raise_sequences()", types: &[] };
const EXISTS: Sql = Sql { text: "SELECT WHERE to_regproc('queen.raise_sequences') IS NOT NULL", types: &[] };

/// Does nothing if the schema is not migrated yet.
pub(crate) async fn raise(session: &Session) -> Result<(), QueryError> {
    if !session.query_quietly(&EXISTS).await?.is_empty() {
        session.query_quietly(&RAISE).await?;
    }
    Ok(())
}
