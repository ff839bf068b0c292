//! Opens connections to the primary, and finds out whether there is a pooler in between.
//!
//! Behind a pooler in transaction mode, a connection keeps no state: settings are lost, and the name of a prepared
//! statement may belong to another broker. To detect a pooler, the broker sends its settings as startup options. One of
//! them has a value that is unique to this connection, and the broker reads it back. A pooler refuses the options or
//! ignores them, so the value is missing.

use std::{cell::Cell, rc::Rc, sync::Arc};

use queen_model::kafka::epochs::Restart;
use queen_runtime::timeout;
use queen_storage::{outcomes::Outcomes, random, tier::reader::Reader};
use tokio_postgres::{Client, SimpleQueryMessage};
use tokio_rustls::rustls::ClientConfig;

use super::{
    dial::{Address, ConnectError, Dialled, Login},
    faults::Faults,
    primary::{Identity, Location, Primary},
    restarts,
    search::{self, Wanted},
    session::Session,
    settings::{self, FoundSettings, MARK, RESTORED, STARTED_US},
    standby::{self, Standby},
};
use crate::config::PostgresConfig;

/// What a connection is used for. This determines its name in `pg_stat_activity`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Commits batches.
    Commit,
    /// Creates and changes rows, and runs administrative jobs.
    Change,
    /// Loads rows.
    Load,
    /// Reads lists and counts.
    Read,
    /// Checks the server, or waits for its standby.
    Watch,
}

impl Purpose {
    fn application_name(self) -> &'static str {
        match self {
            Self::Commit => "queen commit",
            Self::Change => "queen change",
            Self::Load => "queen load",
            Self::Read => "queen read",
            Self::Watch => "queen watch",
        }
    }
}

/// What it takes to connect.
#[derive(Clone)]
pub(crate) struct Link {
    pub(crate) config: PostgresConfig,
    pub(crate) tls: Arc<ClientConfig>,
    pub(crate) outcomes: Arc<Outcomes>,
    pub(crate) tier: Arc<Reader>,
}

/// Opens connections to the database.
pub(crate) struct Access {
    pub(crate) config: PostgresConfig,
    pub(crate) faults: Rc<Faults>,
    pub(crate) primary: Primary,
    pub(crate) standby: Rc<Standby>,
    outcomes: Arc<Outcomes>,
    tls: Arc<ClientConfig>,
    tier: Arc<Reader>,
    /// Whether the last attempt failed for a reason that passes by itself.
    awaits_server: Cell<bool>,
}

/// A connection to a server that can write. It may not be the primary.
pub(crate) struct Candidate {
    pub(crate) session: Rc<Session>,
    pub(crate) address: Address,
    pub(crate) identity: Identity,
    pub(crate) restart: Restart,
}

/// What a new connection reads first.
struct Greeting {
    mark: Option<String>,
    process: Option<i32>,
    is_standby: bool,
    is_read_only: bool,
    settings: FoundSettings,
}

impl Access {
    /// `location` is where the primary was found last.
    pub(crate) fn new(link: &Link, location: Option<Location>) -> Self {
        let (config, tls, tier) = (link.config.clone(), Arc::clone(&link.tls), Arc::clone(&link.tier));
        let (faults, outcomes) = (Rc::new(Faults::new(Arc::clone(&link.outcomes))), Arc::clone(&link.outcomes));
        Self {
            config,
            faults,
            primary: Primary::at(location),
            standby: Rc::default(),
            outcomes,
            tls,
            tier,
            awaits_server: Cell::new(false),
        }
    }

    /// Connects to the primary, wherever it is now.
    ///
    /// # Errors
    /// The errors of all hosts, with the first SQLSTATE.
    pub(crate) async fn connect(&self, purpose: Purpose) -> Result<Rc<Session>, ConnectError> {
        let found = search::find(self, purpose, Wanted::Primary).await;
        self.awaits_server.set(found.as_ref().is_err_and(|error| !error.is_about_login()));
        found.inspect_err(|error| self.faults.connection(error.code.as_ref()))
    }

    /// Whether no host was the primary at the last attempt, and one may be at any moment.
    pub(crate) fn awaits_server(&self) -> bool {
        self.awaits_server.get()
    }

    /// Opens a connection at one address. `has_answered` is set when the server sends anything.
    ///
    /// # Errors
    /// If that fails or takes too long, or the server cannot write.
    pub(crate) async fn open(
        &self,
        address: Address,
        purpose: Purpose,
        has_answered: Rc<Cell<bool>>,
    ) -> Result<Candidate, ConnectError> {
        let limit = self.config.connect_timeout;
        let opened = timeout(limit, self.open_without_timeout(address, purpose, &has_answered)).await;
        opened.unwrap_or_else(|| Err(ConnectError::new(format!("no answer within {} s", limit.as_secs()))))
    }

    async fn open_without_timeout(
        &self,
        address: Address,
        purpose: Purpose,
        has_answered: &Rc<Cell<bool>>,
    ) -> Result<Candidate, ConnectError> {
        let mark = random::number().to_string();
        let Dialled { client, task, cut, progress } = self.dial(address, purpose, &mark, has_answered).await?;
        let greeting = Greeting::read(&client, &mark).await?;
        if greeting.is_standby || greeting.is_read_only {
            // The task says goodbye to the server.
            task.detach();
            self.primary.cannot_write(address);
            return Err(ConnectError::new(match greeting.is_standby {
                true => "the server is a standby",
                false => "the server is read-only (default_transaction_read_only)",
            }));
        }
        let (found, options) = (&greeting.settings, &self.config.options);
        let is_own = greeting.mark == Some(mark);
        if is_own {
            client.batch_execute(&found.for_session(options)).await?;
        }
        let begin = (!is_own).then(|| found.for_transactions(options));
        let prepares = self.config.named_statements.unwrap_or(is_own);
        let process = greeting.process.filter(|_| is_own);
        let mut session = Session::new(client, cut, progress, process, Rc::clone(&self.faults), prepares, begin);
        let identity = self.primary.identify(&session, found.started_us).await?;
        let restart = restarts::check(&mut session).await?;
        if self.config.requires_standby {
            if !standby::is_replicated_in(&session).await.map_err(|error| ConnectError::new(error.to_string()))? {
                task.detach();
                self.outcomes.set_replicated(false);
                return Err(ConnectError::new(standby::MISSING));
            }
            session.require_standby();
        }
        self.tier.supply().note_server(found.started_us);
        task.detach();
        Ok(Candidate { session: Rc::new(session), address, identity, restart })
    }

    /// Logs in with as many startup options as the other side takes.
    async fn dial(
        &self,
        address: Address,
        purpose: Purpose,
        mark: &str,
        has_answered: &Rc<Cell<bool>>,
    ) -> Result<Dialled, ConnectError> {
        let Self { config, tls, .. } = self;
        let own = purpose.application_name();
        let name = config.application_name.as_ref().map_or_else(|| own.to_owned(), |name| format!("{own} ({name})"));
        let login = Login { config, tls, address, application_name: &name, has_answered, standby: &self.standby };
        let all = config.options.with_required(mark);
        let mut choices = vec![&*all, config.options.text(), ""];
        choices.dedup();
        // If the configuration disables named statements, there is a pooler, which has no use for the broker's options.
        let mut at = usize::from(config.named_statements == Some(false));
        loop {
            match login.dial(choices[at]).await {
                Err(error) if error.may_be_about_options() && at + 1 < choices.len() => at += 1,
                dialled => return dialled,
            }
        }
    }
}

impl Greeting {
    async fn read(client: &Client, mark: &str) -> Result<Self, ConnectError> {
        let setting = |name: &str| format!("pg_catalog.current_setting('{name}', true)");
        let mut columns = vec!["pg_catalog.pg_is_in_recovery()".to_owned(), STARTED_US.to_owned()];
        columns.extend([MARK, "transaction_read_only", "search_path"].map(setting));
        columns.push("pg_catalog.pg_backend_pid()".to_owned());
        columns.extend(RESTORED.iter().map(|(name, _)| setting(name)));
        let (begin, announce) = (settings::begin_with_timeout(), settings::announce_features(mark));
        let sql = format!("{begin}; {announce}; SELECT {}; COMMIT", columns.join(", "));
        let row = client.simple_query(&sql).await?.into_iter().find_map(|message| match message {
            SimpleQueryMessage::Row(row) if row.len() == columns.len() => Some(row),
            _ => None,
        });
        let unreadable = || ConnectError::new("the server does not tell its settings");
        let row = row.ok_or_else(unreadable)?;
        let text = |at: usize| row.get(at).map(str::to_owned);
        Ok(Self {
            is_standby: row.get(0) != Some("f"),
            mark: text(2),
            process: row.get(5).and_then(|text| text.parse().ok()),
            is_read_only: row.get(3) != Some("off"),
            settings: FoundSettings {
                started_us: row.get(1).and_then(|text| text.parse().ok()).ok_or_else(unreadable)?,
                search_path: text(4).unwrap_or_default(),
                restored: (6..row.len()).map(text).collect(),
            },
        })
    }
}
