//! The encoding of the database. Names are text, so a database in another encoding than UTF-8 cannot hold all of them.

use queen_model::request::Failure;

use super::session::{QueryError, Session, Sql};
use crate::queries::values::get;

const LOG_TARGET: &str = "queen_store::postgres::encoding";

const FIND: Sql = Sql {
    text: "SELECT current_setting('server_encoding'), EXISTS (
        SELECT FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
        WHERE n.nspname = 'queen' AND c.relname = 'state')",
    types: &[],
};

/// What to do about it.
pub(crate) const REMEDY: &str = "create a database with ENCODING 'UTF8' TEMPLATE template0";

/// How the reason begins when the server rejects a statement for a character in a name.
pub(crate) const UNENCODABLE_NAME: &str = "a name has a character that the database cannot hold";

/// Makes that the client's mistake. To the log, each refusal of the store is a failure of the store.
pub fn blame_name(failure: Failure) -> Failure {
    match failure {
        Failure::Unavailable(reason) if reason.starts_with(UNENCODABLE_NAME) => Failure::UnencodableName(reason),
        failure => failure,
    }
}

/// The encoding of such a database, if it has nothing of the broker yet. One that has is used with a warning.
pub(crate) async fn refused(session: &Session) -> Result<Option<String>, QueryError> {
    let rows = session.query(&FIND, &[]).await?;
    let row = rows.first().ok_or_else(|| QueryError::Unavailable("the server does not tell its encoding".into()))?;
    match (get::<String>(row, 0)?, get(row, 1)?) {
        // The second takes bytes as they are.
        (name, _) if name == "UTF8" || name == "SQL_ASCII" => {}
        (name, false) => return Ok(Some(name)),
        (name, true) => tracing::warn!(
            target: LOG_TARGET,
            "the database has the encoding {name}, so names with other characters are refused: {REMEDY}, \
             and restore a dump of the schema queen there"
        ),
    }
    Ok(None)
}
