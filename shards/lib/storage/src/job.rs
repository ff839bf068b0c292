//! What the store role asks of a database, and what it gets back.

use queen_contracts::{
    Control, ControlAsk, DurableUsage, Features,
    store::Declaration,
    survey::{QueueList, SurveyFindings, SurveyPage},
};
use queen_ids::{QueueKey, TenantId};
use queen_model::store::{Done, StoreFailure, Work};

use crate::encryption::{KeyJob, KeyOutcome};

/// A job for the database.
#[derive(Debug)]
pub enum Job {
    /// Work for the log: [`JobOutput::Log`].
    Log(Work),
    /// Store this declaration, in place of an earlier one of the same queue: [`JobOutput::Declared`].
    Declare(Box<Declaration>),
    /// The same, but keep the earlier options that it does not name: [`JobOutput::Amended`].
    Amend(Box<Declaration>),
    /// Delete the declaration of this queue: [`JobOutput::Removed`].
    Remove(Box<QueueKey>),
    /// Load all declarations: [`JobOutput::Declarations`].
    Declarations,
    /// Change a switch or a grant, if asked for, and load all of them: [`JobOutput::Control`]. The requests about
    /// features may have other results: [`JobOutput::Features`] and [`JobOutput::OlderBrokers`].
    Control(ControlAsk),
    /// Add to what these tenants have used, and load the sums: [`JobOutput::Usage`]. If this fails, it may have been
    /// done.
    AddUsage(Vec<(TenantId, DurableUsage)>),
    /// Load a page of what tenants have used: [`JobOutput::Usage`].
    Usage {
        /// Only tenants after this one.
        after: Option<TenantId>,
        /// The maximum number of tenants.
        limit: u32,
    },
    /// Survey some partitions: [`JobOutput::Surveyed`].
    Survey(SurveyPage),
    /// Count the queues, and name the newest: [`JobOutput::Queues`].
    Queues {
        /// The maximum number of names.
        limit: u32,
    },
    /// Read or write which encryption keys are in use: [`JobOutput::Encryption`].
    Encryption(KeyJob),
}

/// The result of a [`Job`], once it is durable.
#[derive(Debug, PartialEq, Eq)]
pub enum JobOutput {
    /// The result of work for the log.
    Log(Box<Done>),
    /// The declaration is stored.
    Declared {
        /// Its timestamp, in milliseconds since 1970.
        updated_at_ms: u64,
    },
    /// The amendment is stored.
    Amended {
        /// Its timestamp, in milliseconds since 1970.
        updated_at_ms: u64,
        /// All options that are declared now.
        options_json: String,
    },
    /// The declaration is deleted.
    Removed {
        /// Whether there was one.
        declared: bool,
        /// The time of the deletion by the store's clock, in milliseconds since 1970.
        updated_at_ms: u64,
    },
    /// All declarations.
    Declarations(Vec<Declaration>),
    /// The operators' switches and grants.
    Control {
        /// All of them, after the change.
        control: Control,
        /// Whether the job changed anything.
        changed: bool,
    },
    /// The features that are on.
    Features(Features),
    /// No feature was turned on, because of these brokers.
    OlderBrokers(Vec<String>),
    /// What tenants have used over all brokers, each at most once.
    Usage(Vec<(TenantId, DurableUsage)>),
    /// The findings of a survey.
    Surveyed(Box<SurveyFindings>),
    /// The number of queues, and the newest.
    Queues(QueueList),
    /// The result of a job for encryption.
    Encryption(KeyOutcome),
    /// The result of a wait for the synchronous standby.
    Replicated,
}

/// The number of a job and its result.
pub type Outcome = (u64, Result<JobOutput, StoreFailure>);

/// Why a request that was under way has failed.
pub const FAILED_OVER: &str = "the database has restarted, or another server has become the primary";
