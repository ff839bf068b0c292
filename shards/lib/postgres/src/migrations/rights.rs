//! The privileges of the database role on the schema. They are checked first, because the server's own "permission
//! denied" would not say what an administrator has to do.

use tokio_postgres::Row;

use crate::{
    connection::session::{QueryError, Session, Sql},
    queries::values::get,
};

/// The condition for tables `c` that this broker uses and that every version of the schema has, and the one that it reads
/// first of all. Tables that a newer broker has added do not matter here.
macro_rules! own_tables {
    () => {
        "c.relnamespace = to_regnamespace('queen') AND (c.relname IN ('state', 'ephemeral_queue', 'queue', 'partition',
            'segment', 'cursor', 'queue_group', 'dead_letter', 'lane', 'dropped_partition', 'feature',
            'restart', 'server_run', 'holder', 'body', 'timer', 'timer_count', 'queue_key', 'key_writer', 'tier', 'object',
            'access_head', 'access_entry', 'stream_query', 'stream_state', 'first_pop', 'shelf', 'shelved')
            OR c.relname ~ '^body_[0-9]+$')"
    };
}
pub(crate) use own_tables;

/// The last two columns name what is missing, and are null if nothing is.
const RIGHTS: Sql = Sql {
    text: concat!(
        "SELECT quote_ident(current_user), n.oid IS NOT NULL,
            CASE WHEN n.oid IS NULL THEN has_database_privilege(current_database(), 'CREATE')
                ELSE has_schema_privilege(n.oid, 'CREATE') END,
            coalesce(has_schema_privilege(n.oid, 'USAGE'), true),
            (SELECT string_agg(DISTINCT quote_ident(pg_get_userbyid(c.relowner)), ', ') FROM pg_class c
             WHERE ",
        own_tables!(),
        " AND NOT pg_has_role(c.relowner, 'USAGE')),
            (SELECT string_agg(quote_ident(c.relname), ', ' ORDER BY c.relname) FROM pg_class c
             WHERE ",
        own_tables!(),
        " AND NOT (
                has_table_privilege(c.oid, 'SELECT') AND has_table_privilege(c.oid, 'INSERT')
                AND has_table_privilege(c.oid, 'UPDATE') AND has_table_privilege(c.oid, 'DELETE')))
        FROM (SELECT) one LEFT JOIN pg_namespace n ON n.nspname = 'queen'"
    ),
    types: &[],
};

/// The statements that grant what the functions for tables of bodies lack, or null. They run with their owner's rights.
const UPKEEP_GRANTS: Sql = Sql {
    text: "SELECT string_agg(DISTINCT g.remedy, '; ') FROM pg_proc p, LATERAL (
            SELECT format('GRANT EXECUTE ON FUNCTION queen.%I TO %I', p.proname, current_user)
            WHERE NOT has_function_privilege(p.oid, 'EXECUTE')
            UNION ALL
            SELECT format('GRANT CREATE ON SCHEMA queen TO %s', p.proowner::regrole)
            WHERE NOT has_schema_privilege(p.proowner, p.pronamespace, 'CREATE')
            UNION ALL
            SELECT CASE WHEN pg_has_role(p.proowner, c.relowner, 'USAGE')
                THEN format('GRANT TRUNCATE ON ALL TABLES IN SCHEMA queen TO %s', p.proowner::regrole)
                ELSE format('ALTER FUNCTION queen.%I OWNER TO %s', p.proname, c.relowner::regrole) END
            FROM pg_class c WHERE c.relnamespace = p.pronamespace AND c.relname ~ '^body(_[0-9]+)?$'
                AND NOT (pg_has_role(p.proowner, c.relowner, 'USAGE') AND has_table_privilege(p.proowner, c.oid, 'TRUNCATE'))
        ) g(remedy)
        WHERE p.pronamespace = to_regnamespace('queen') AND p.proname IN ('make_body_table', 'empty_body_table')",
    types: &[],
};

/// An error in the upkeep of the tables of bodies, with the remedy if rights are missing.
pub(crate) async fn explain_upkeep(session: &Session, error: &QueryError) -> String {
    let rows = session.query_quietly(&UPKEEP_GRANTS).await.unwrap_or_default();
    match rows.first().and_then(|row| get::<&str>(row, 0).ok()) {
        Some(remedy) => format!("{error}; an administrator has to run: {remedy}"),
        None => error.to_string(),
    }
}

/// The privileges of a role on the schema.
pub(crate) struct Rights {
    /// The name of the role, quoted for SQL.
    role: String,
    /// Whether the schema exists.
    pub(crate) has_schema: bool,
    /// Whether the role may create tables in the schema, or the schema if it does not exist.
    may_create: bool,
    may_use: bool,
    /// Owners of tables that the role is not a member of.
    other_owners: Option<String>,
    /// Tables that the role may not both read and write.
    inaccessible_tables: Option<String>,
}

impl Rights {
    /// Reads them from the server.
    pub(crate) async fn of(session: &Session) -> Result<Self, QueryError> {
        let rows = session.query(&RIGHTS, &[]).await?;
        let row: &Row =
            rows.first().ok_or_else(|| QueryError::Unavailable("the query for privileges returned nothing".into()))?;
        Ok(Self {
            role: get(row, 0)?,
            has_schema: get(row, 1)?,
            may_create: get(row, 2)?,
            may_use: get(row, 3)?,
            other_owners: get(row, 4)?,
            inaccessible_tables: get(row, 5)?,
        })
    }

    /// Fails if the role may not use the schema.
    pub(crate) fn check_usage(&self) -> Result<(), QueryError> {
        if self.may_use { Ok(()) } else { Err(self.denied("use the schema queen", &self.grant_of("USAGE"))) }
    }

    /// Fails if the role may not create the schema, or tables in it.
    pub(crate) fn check_create(&self) -> Result<(), QueryError> {
        match (self.may_create, self.has_schema) {
            (true, _) => Ok(()),
            (false, false) => {
                let create = format!("CREATE SCHEMA queen AUTHORIZATION {}", self.role);
                Err(self.denied("create the schema queen", &create))
            }
            (false, true) => Err(self.denied("create tables in the schema queen", &self.grant_of("USAGE, CREATE"))),
        }
    }

    /// Fails if the role may not do `what`, which changes a table. An administrator can do it with `statement`.
    pub(crate) fn check_change(&self, what: &str, statement: &str) -> Result<(), QueryError> {
        if self.may_create && self.other_owners.is_none() { Ok(()) } else { Err(self.denied(what, statement)) }
    }

    /// Adds the remedy to the error of a migration that failed because other roles own tables.
    pub(crate) fn explain(&self, error: QueryError) -> QueryError {
        match (&self.other_owners, error) {
            (Some(owners), QueryError::Unavailable(reason)) => {
                let grant = format!("GRANT {owners} TO {}", self.role);
                QueryError::Unavailable(
                    format!("{reason}; {}", self.denied("change tables that it does not own", &grant)).into(),
                )
            }
            (_, error) => error,
        }
    }

    /// Fails if the role may not read and write every table.
    pub(crate) fn check_write(&self) -> Result<(), QueryError> {
        let Some(tables) = &self.inaccessible_tables else { return Ok(()) };
        let grant = format!("GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA queen TO {}", self.role);
        Err(self.denied(&format!("read and write in the schema queen: {tables}"), &grant))
    }

    fn grant_of(&self, rights: &str) -> String {
        format!("GRANT {rights} ON SCHEMA queen TO {}", self.role)
    }

    fn denied(&self, what: &str, remedy: &str) -> QueryError {
        let role = &self.role;
        QueryError::Unavailable(format!("the role {role} may not {what}; an administrator has to run: {remedy}").into())
    }
}
