//! What the requests that read and change users, rules and client quotas share.

use queen_auth::{Edit, EditError, Edited, Principal, Resource};
use queen_kafka::KafkaError;
use queen_wire::kafka::ErrorCode;

use super::{CHANGES_MAX, Call, Host, memory::ResponseMemory, pacing};
use crate::kafka::{
    Authority,
    storage::{Cause, Storage},
};

/// The message of a broker without users, and of a facade, for requests that are not about ACLs.
pub(super) const NO_USERS: &str = "This needs a broker with QUEEN_USERS=true, and its own Kafka port.";

/// The memory that an entry of a list takes while the response is built, apart from its texts.
const ENTRY_BYTES: usize = 250;

/// What a short line of the audit log costs of the budget.
const AUDIT_UNITS: usize = 10;

impl<H: Host> Call<'_, H> {
    /// The client's principal, if it may make this request. Without users the error is `SECURITY_DISABLED`, with `message`.
    pub(super) async fn administrator(self, message: &'static str) -> Result<Principal, KafkaError> {
        let Authority::Users(principal) = self.client.authority() else {
            self.check_roles()?;
            self.checklist().waive();
            return Err(KafkaError { code: ErrorCode::SECURITY_DISABLED, message: Some(message.into()) });
        };
        self.authorize(Resource::Cluster).await.map(|()| principal)
    }

    /// The same for a request with this many changes. A refusal is audited.
    pub(super) async fn editor(self, changes: usize, message: &'static str) -> Result<Principal, KafkaError> {
        let checked = self.administrator(message).await.and_then(|principal| match changes {
            ..=CHANGES_MAX => Ok(principal),
            _ => Err(too_large(format_args!("A request makes at most {CHANGES_MAX} changes"))),
        });
        checked.inspect_err(|error| {
            if self.kafka.storage().users().is_some() {
                self.audit("", error.code);
            }
        })
    }

    /// Makes the edits that have passed their checks. Returns an outcome for each, in their order.
    pub(super) async fn edit(
        self,
        by: &Principal,
        checked: Vec<Result<Edit, KafkaError>>,
    ) -> Vec<Result<Edited, KafkaError>> {
        let mut edits = Vec::new();
        let checks = pacing::collect(checked.into_iter().map(|edit| edit.map(|edit| edits.push(edit)))).await;
        let edited = match self.storage_for(Resource::Cluster) {
            Ok(_) if edits.is_empty() => Ok(Vec::new()),
            Ok(storage) => storage.edit_users(by, edits).await,
            Err(unchecked) => Err(unchecked.into()),
        };
        let mut edited = edited.map(Vec::into_iter).map_err(|refusal| {
            let is_final = refusal.cause == Cause::Forbidden;
            let code = if is_final { ErrorCode::POLICY_VIOLATION } else { ErrorCode::REQUEST_TIMED_OUT };
            KafkaError::new(code, refusal.message)
        });
        let outcome = |check: Result<(), KafkaError>| {
            check?;
            let outcomes = edited.as_mut().map_err(|error| error.clone())?;
            outcomes.next().expect("each edit has an outcome").map_err(error_of)
        };
        pacing::collect(checks.into_iter().map(outcome)).await
    }

    /// Audits one of many changes.
    pub(super) async fn audit_paced(self, name: &str, outcome: ErrorCode) {
        self.audit(name, outcome);
        queen_coop::spend(AUDIT_UNITS * (1 + name.len() / 256));
        queen_runtime::yield_if_spent().await;
    }

    /// Takes the memory for a list of `entries` whose texts have `text_bytes` in all.
    pub(super) fn reserve_list(self, entries: usize, text_bytes: usize) -> Result<ResponseMemory, KafkaError> {
        let (mut memory, bytes) = (ResponseMemory::default(), entries * ENTRY_BYTES + 2 * text_bytes);
        if !memory.has_room_within_limit(self, bytes) {
            return Err(too_large("A response may take 100 MiB, and a sixteenth of a memory limit; narrow the filter"));
        }
        if !memory.try_add(self.kafka.host.unsent(), bytes) {
            return Err(KafkaError::new(ErrorCode::REQUEST_TIMED_OUT, "There is no memory for the response now"));
        }
        Ok(memory)
    }
}

pub(super) fn error_of(error: EditError) -> KafkaError {
    let code = match error {
        EditError::Invalid(_) => ErrorCode::INVALID_REQUEST,
        EditError::Unacceptable(_) => ErrorCode::UNACCEPTABLE_CREDENTIAL,
        EditError::NotFound(_) => ErrorCode::RESOURCE_NOT_FOUND,
        EditError::Exists(_) => ErrorCode::DUPLICATE_RESOURCE,
        EditError::Full(_) => ErrorCode::POLICY_VIOLATION,
        EditError::NeedsOperator(_) => ErrorCode::CLUSTER_AUTHORIZATION_FAILED,
        EditError::NotAttempted => ErrorCode::OPERATION_NOT_ATTEMPTED,
    };
    KafkaError::new(code, error)
}

pub(super) fn invalid(message: impl std::fmt::Display) -> KafkaError {
    KafkaError::new(ErrorCode::INVALID_REQUEST, message)
}

pub(super) fn too_large(message: impl std::fmt::Display) -> KafkaError {
    KafkaError::new(ErrorCode::POLICY_VIOLATION, message)
}
