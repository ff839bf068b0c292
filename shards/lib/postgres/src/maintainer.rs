//! A connection for the queries of maintenance, on an executor of its own. A broker with a bucket has one, so that the bytes
//! which it moves pass no thread that clients wait for. So has a command of `queen tier`.

use std::{cell::RefCell, rc::Rc, sync::Arc, time::Duration};

use futures_channel::mpsc::UnboundedReceiver;
use futures_util::StreamExt;
use queen_contracts::queries::Output;
use queen_model::{health::Health, store::StoreFailure};
use queen_runtime::timeout;
use queen_storage::{
    outcomes::{Outcomes, Reply},
    queries::AnyMaintenance,
    tier::reader::Reader,
};

use crate::{
    config::PostgresConfig,
    connection::{
        access::{Access, Link, Purpose},
        buffers::is_too_large,
        primary::Location,
        session::{QueryError, Session},
        tls,
    },
    error::PostgresError,
    queries::MaintenanceDb,
};

/// Nothing else watches this connection, so a query that takes longer ends it.
const QUERY_TIMEOUT: Duration = Duration::from_mins(1);

/// A query, and where the store role has found the primary. Maintenance must not go on with an earlier one.
pub(crate) type Call = (AnyMaintenance, Option<Location>, Reply);

/// PostgreSQL's part of the thread of maintenance.
pub struct Maintainer {
    pub(crate) link: Link,
    /// Each job of maintenance waits for its query, which limits their number.
    pub(crate) calls: UnboundedReceiver<Call>,
}

/// The connection. It is opened when it is needed.
pub struct OwnConnection {
    link: Link,
    /// With the primary that it was opened for.
    session: RefCell<Option<(Rc<Session>, Option<Location>)>>,
}

impl Maintainer {
    /// Runs queries until the store closes.
    pub async fn serve(self) {
        let connection = &OwnConnection { link: self.link, session: RefCell::default() };
        let serve =
            |(query, location, reply): Call| async move { drop(reply.send(connection.run_at(location, query).await)) };
        self.calls.for_each_concurrent(None, serve).await;
    }
}

impl OwnConnection {
    /// For a command.
    ///
    /// # Errors
    /// If the settings of TLS are unusable.
    pub fn new(config: &PostgresConfig) -> Result<Self, PostgresError> {
        let (outcomes, tier) = (Arc::new(Outcomes::new(Health::Connected)), Arc::new(Reader::new(None)));
        let link = Link { config: config.clone(), tls: tls::client_config(&config.tls)?, outcomes, tier };
        Ok(Self { link, session: RefCell::default() })
    }

    /// Runs a query once.
    ///
    /// # Errors
    /// If the database cannot be used.
    pub async fn run(&self, query: AnyMaintenance) -> Result<Output, StoreFailure> {
        self.run_at(None, query).await
    }

    async fn run_at(&self, location: Option<Location>, query: AnyMaintenance) -> Result<Output, StoreFailure> {
        let session = self.session(location).await.map_err(StoreFailure::Unavailable)?;
        let database =
            MaintenanceDb { session: &session, tier: &self.link.tier, step_rows: self.link.outcomes.step_rows() };
        match timeout(QUERY_TIMEOUT, query.run(&database)).await {
            Some(Ok(output)) => Ok(output),
            Some(Err(QueryError::Bucket(reason))) => Err(StoreFailure::Bucket(reason)),
            Some(Err(error)) => Err(StoreFailure::Unavailable(error.to_string().into())),
            None => {
                session.cut();
                Err(StoreFailure::Unavailable(format!("no answer within {} s", QUERY_TIMEOUT.as_secs()).into()))
            }
        }
    }

    async fn session(&self, location: Option<Location>) -> Result<Rc<Session>, Box<str>> {
        // The schema may be unusable, too.
        if let Health::Disconnected(reason) = self.link.outcomes.health() {
            return Err(reason);
        }
        let has_large_buffers =
            |session: &Session| session.progress().sizes.spare_bytes().is_some_and(|bytes| is_too_large(bytes, 0));
        let open = self.session.borrow().clone().filter(|(session, _)| !has_large_buffers(session));
        if let Some((session, _)) = open.filter(|(session, opened_for)| !session.is_closed() && *opened_for == location)
        {
            return Ok(session);
        }
        let session = Access::new(&self.link, location).connect(Purpose::Change).await.map_err(|error| error.reason)?;
        self.session.replace(Some((Rc::clone(&session), location)));
        Ok(session)
    }
}
