//! Opens the database at boot: connects once, creates or checks the schema, and loads what the broker starts with.

use std::{sync::Arc, time::Duration};

use futures_channel::mpsc::{UnboundedSender, unbounded};
use queen_contracts::{Control, Features, store::Declaration};
use queen_model::{encryption::KeyRing, health::Health};
use queen_runtime::{Executor, ExecutorOptions, timeout};
use queen_storage::{outcomes::Outcomes, tier::reader::Reader};

use crate::{
    config::PostgresConfig,
    connection::{
        access::{Access, Link, Purpose},
        encoding,
        primary::Location,
        session::QueryError,
        tls,
    },
    error::PostgresError,
    maintainer::{Call, Maintainer},
    migrations::{schema, schema::SchemaError, sequences},
    queries::{control, declarations},
};

const LOG_TARGET: &str = "queen_store::postgres";

/// How long boot waits for the server.
const BOOT_TIMEOUT: Duration = Duration::from_secs(10);

/// What a broker loads at boot.
pub type BootData = (Vec<Declaration>, Control);

/// Everything that [`Postgres::start`](crate::database::Postgres::start) needs.
pub struct PostgresInit {
    pub(crate) link: Link,
    /// Declarations from the data directory, which are imported once.
    pub(crate) local_declarations: Vec<Declaration>,
    /// The features that a new schema gets.
    pub(crate) features: Features,
    pub(crate) keys: KeyRing,
    pub(crate) maintainer: UnboundedSender<Call>,
    /// The primary at boot.
    pub(crate) location: Option<Location>,
    /// The switches and features at boot.
    pub(crate) control: Control,
}

impl PostgresInit {
    /// Connects once, creates or checks the schema, and loads the declarations, switches and grants. They are `None` if
    /// the server is unavailable.
    ///
    /// # Errors
    /// Only those that a retry cannot fix, see [`PostgresError`].
    pub fn open(
        config: &PostgresConfig,
        local_declarations: Vec<Declaration>,
        features: Features,
        keys: KeyRing,
        tier: Arc<Reader>,
        outcomes: Arc<Outcomes>,
    ) -> Result<(Self, Maintainer, Option<BootData>), PostgresError> {
        let tls = tls::client_config(&config.tls)?;
        if config.options.allow_lost_commits() {
            tracing::warn!(
                target: LOG_TARGET,
                "DATABASE_URL turns synchronous_commit off: a crash of PostgreSQL loses acknowledged writes"
            );
        }
        let link = Link { config: config.clone(), tls, outcomes, tier };
        let at_boot = Link { outcomes: Arc::new(Outcomes::new(Health::Connected)), ..link.clone() };
        let to_import = local_declarations.clone();
        let executor = Executor::spawn("queen-store-boot", ExecutorOptions::default(), move || async move {
            let access = Access::new(&at_boot, None);
            let booted = timeout(BOOT_TIMEOUT, boot(&access, &to_import, features)).await;
            let booted = booted.unwrap_or_else(|| {
                let reason = format!("not ready within {} s", BOOT_TIMEOUT.as_secs());
                Err(QueryError::Unavailable(reason.into()).into())
            });
            (booted, access.primary.location())
        });
        let (booted, location) = executor?.join()?;
        let ((maintainer, calls), control) = (unbounded(), Control::default());
        let init = Self { link: link.clone(), local_declarations, features, keys, maintainer, location, control };
        let maintainer = Maintainer { link, calls };
        match booted {
            Ok(data) => {
                let data = data?;
                tracing::info!(target: LOG_TARGET, "connected to PostgreSQL at {config}");
                Ok((Self { control: data.1.clone(), ..init }, maintainer, Some(data)))
            }
            Err(SchemaError::Server(error)) => {
                tracing::error!(target: LOG_TARGET, "PostgreSQL at {config} is unavailable, retrying: {error}");
                init.link.outcomes.set_health(Health::Disconnected(error.to_string().into()));
                Ok((init, maintainer, None))
            }
            Err(SchemaError::Newer(version)) => {
                Err(PostgresError::NewerSchema { server: config.to_string(), version, known: schema::VERSION })
            }
            Err(SchemaError::UnknownFeatures(features)) => {
                Err(PostgresError::UnknownFeatures { store: format!("at {config}"), features })
            }
            Err(SchemaError::Older(version)) => {
                Err(PostgresError::OlderSchema { server: config.to_string(), version, known: schema::VERSION })
            }
            Err(SchemaError::Dropped) => unreachable!("only a running broker knows that there was a schema"),
        }
    }
}

/// The inner error is about the database as a whole.
async fn boot(
    access: &Access,
    local_declarations: &[Declaration],
    features: Features,
) -> Result<Result<BootData, PostgresError>, SchemaError> {
    let session = access.connect(Purpose::Change).await.map_err(|error| QueryError::Unavailable(error.reason))?;
    if session.is_pooled() {
        tracing::info!(target: LOG_TARGET, "connected through a connection pooler; prepared statements are off");
    }
    if let Some(encoding) = encoding::refused(&session).await? {
        return Ok(Err(PostgresError::Encoding { server: access.config.to_string(), encoding }));
    }
    schema::prepare(&session, access.config.apply(false), features).await?;
    sequences::raise(&session).await?;
    declarations::import(&session, local_declarations).await?;
    Ok(Ok((declarations::load(&session).await?, control::load(&session).await?)))
}
