//! DescribeUserScramCredentials and AlterUserScramCredentials: the passwords of the users in the client's tenant.

use queen_auth::{Edit, ScramCredential, ScramMechanism, TenantTable, User};
use queen_coop as coop;
use queen_kafka::KafkaError;
use queen_runtime as rt;
use queen_wire::kafka::{
    ErrorCode,
    alter_user_scram_credentials::{self as alter, Upsertion},
    describe_user_scram_credentials::{self as describe, CredentialInfo},
};

use super::{Call, Frame, Host, pacing, remove_repeats, users::NO_USERS};

/// What it costs of the budget to derive the keys of a credential.
const DERIVATION_UNITS: usize = 4;

pub(super) async fn serve_describe(call: Call<'_, impl Host>, request: describe::Request<'_>) -> Frame {
    list(call, request.users.unwrap_or_default()).await.unwrap_or_else(|KafkaError { code, message }| {
        call.frame(&describe::Response { error_code: code, error_message: message, ..Default::default() })
    })
}

async fn list(call: Call<'_, impl Host>, mut named: Vec<describe::UserName<'_>>) -> Result<Frame, KafkaError> {
    let table = call.administrator(NO_USERS).await?.users().table();
    let has_password = |user: &&User| !user.scram.is_empty();
    let (results, _memory) = if named.is_empty() {
        let users = pacing::collect(table.tenant(call.tenant).into_iter().flat_map(TenantTable::users)).await;
        let mut users = Vec::from_iter(users.into_iter().filter(has_password));
        let memory = call.reserve_list(users.len(), users.iter().map(|user| user.name.len()).sum())?;
        rt::sliced(users.len(), || coop::sort(&mut users, |one, other| one.name.cmp(&other.name))).await;
        (pacing::collect(users.into_iter().map(entry)).await, Some(memory))
    } else {
        let repeated = remove_repeats(&mut named, |user| user.name).await;
        let results = named.iter().map(|&describe::UserName { name }| {
            let KafkaError { code, message } = match table.user(call.tenant, name).filter(has_password) {
                _ if repeated.contains(name) => repetition(),
                Some(user) => return entry(user),
                None => KafkaError::new(ErrorCode::RESOURCE_NOT_FOUND, "There is no such user with a password"),
            };
            describe::UserResult { user: name.into(), error_code: code, error_message: message, ..Default::default() }
        });
        (pacing::collect(results).await, None)
    };
    let response = describe::Response { results, ..Default::default() };
    let frame = call.respond(&response).await;
    rt::drop_all(response.results).await;
    Ok(frame)
}

fn entry(user: &User) -> describe::UserResult<'_> {
    let infos = user.scram.iter().map(|credential| CredentialInfo {
        mechanism: credential.mechanism as i8,
        iterations: credential.iterations.cast_signed(),
    });
    describe::UserResult { user: user.name.as_str().into(), credential_infos: infos.collect(), ..Default::default() }
}

fn repetition() -> KafkaError {
    KafkaError::new(ErrorCode::DUPLICATE_RESOURCE, "A request can name each user once")
}

/// Sets the password of a user for one mechanism, or without an upsertion removes it.
struct Change<'r, 'a> {
    name: &'a str,
    mechanism: i8,
    upsertion: Option<&'r Upsertion<'a>>,
}

impl Change<'_, '_> {
    fn mechanism(&self) -> Option<ScramMechanism> {
        ScramMechanism::ALL.into_iter().find(|mechanism| *mechanism as i8 == self.mechanism)
    }

    fn edit(&self) -> Result<Edit, KafkaError> {
        let unacceptable = |message| Err(KafkaError::new(ErrorCode::UNACCEPTABLE_CREDENTIAL, message));
        if self.name.is_empty() {
            return unacceptable("The name of a user cannot be empty");
        }
        let Some(mechanism) = self.mechanism() else {
            let message = "The mechanisms are SCRAM-SHA-256 (1) and SCRAM-SHA-512 (2)";
            return Err(KafkaError::new(ErrorCode::UNSUPPORTED_SASL_MECHANISM, message));
        };
        let Some(&Upsertion { iterations, salt, salted_password, .. }) = self.upsertion else {
            return Ok(Edit::RemoveScram(self.name.to_owned(), mechanism));
        };
        if salted_password.len() != mechanism.digest_bytes() {
            return unacceptable("The salted password has to be as long as the hash of its mechanism");
        }
        coop::spend(DERIVATION_UNITS);
        let iterations = iterations.try_into().unwrap_or(0);
        let credential = ScramCredential::of_salted_password(mechanism, iterations, salt, salted_password);
        Ok(Edit::SetScram(self.name.to_owned(), credential))
    }

    /// What the audit log says of it.
    fn summary(&self) -> String {
        let verb = if self.upsertion.is_some() { "set" } else { "remove" };
        format!(
            "{verb} {} of User:{}",
            self.mechanism().map_or("an unknown mechanism", ScramMechanism::name),
            self.name
        )
    }
}

pub(super) async fn serve_alter<'a>(call: Call<'_, impl Host>, request: alter::Request<'a>) -> alter::Response<'a> {
    let deletions =
        request.deletions.iter().map(|it| Change { name: it.name, mechanism: it.mechanism, upsertion: None });
    let upsertions =
        request.upsertions.iter().map(|it| Change { name: it.name, mechanism: it.mechanism, upsertion: Some(it) });
    let mut changes = pacing::collect(deletions.chain(upsertions)).await;
    let repeated = remove_repeats(&mut changes, |change| change.name).await;
    let result = |change: &Change<'_, 'a>, KafkaError { code, message }| alter::UserResult {
        user: change.name.into(),
        error_code: code,
        error_message: message,
    };
    let results = match call.editor(changes.len(), NO_USERS).await {
        Ok(principal) => {
            let edit = |change: &Change<'_, '_>| {
                if repeated.contains(change.name) { Err(repetition()) } else { change.edit() }
            };
            let outcomes = call.edit(&principal, pacing::collect(changes.iter().map(edit)).await).await;
            let mut results = Vec::with_capacity(changes.len());
            for (change, outcome) in changes.iter().zip(outcomes) {
                let error = outcome.err().unwrap_or_default();
                call.audit_paced(&change.summary(), error.code).await;
                results.push(result(change, error));
            }
            results
        }
        Err(error) => pacing::collect(changes.iter().map(|change| result(change, error.clone()))).await,
    };
    alter::Response { throttle_time_ms: 0, results }
}
