//! Reads and changes the configs of groups. They are not cached, so every broker serves them. As in Kafka, they may be
//! set before their group exists, and outlast it.

use queen_auth::Resource;
use queen_kafka::{
    KafkaError,
    config::{Configs, group::ShareConfigs},
};
use queen_wire::kafka::ErrorCode;

use super::{CONFIGURE_ATTEMPTS_MAX, Call, GROUP_CHARS_MAX, Host, share_group::not_served, users::invalid};
use crate::kafka::storage::{Cause, GroupConfigs, Refusal, Storage};

impl<H: Host> Call<'_, H> {
    /// What a group's configs say about its fetches.
    pub(super) async fn share_configs(self, name: &str) -> Result<ShareConfigs, Refusal> {
        Ok(ShareConfigs::of(
            &self.storage_for(Resource::Group(name))?.group_configs(&self.credential(), name).await?.values,
        ))
    }
}

/// The configs of a group that the client is authorized for.
pub(super) async fn read(call: Call<'_, impl Host>, name: &str) -> Result<GroupConfigs, KafkaError> {
    let storage = call.storage_for(Resource::Group(name))?;
    if !storage.has_share_groups().await.map_err(refused)? {
        return Err(invalid(not_served("A group config")));
    }
    if call.group_id(name).is_err() {
        return Err(invalid(format!(
            "A group's name has 1 to {GROUP_CHARS_MAX} characters, and no control characters"
        )));
    }
    storage.group_configs(&call.credential(), name).await.map_err(refused)
}

/// Changes them. If another request changes them first, it starts over.
pub(super) async fn alter(
    call: Call<'_, impl Host>,
    name: &str,
    validate_only: bool,
    change: impl Fn(&mut Configs) -> Result<(), KafkaError>,
) -> Result<(), KafkaError> {
    let storage = call.storage_for(Resource::Group(name))?;
    for _ in 0..CONFIGURE_ATTEMPTS_MAX {
        let mut configs = read(call, name).await?;
        let before = configs.values.clone();
        change(&mut configs.values)?;
        if validate_only {
            return Ok(());
        }
        if configs.values == before
            || storage.configure_group(&call.credential(), name, configs).await.map_err(refused)?
        {
            call.audit(name, ErrorCode::NONE);
            return Ok(());
        }
    }
    Err(KafkaError::new(ErrorCode::REQUEST_TIMED_OUT, "Other requests keep changing this group; try again"))
}

fn refused(Refusal { cause, message }: Refusal) -> KafkaError {
    let code = if cause == Cause::Forbidden { ErrorCode::POLICY_VIOLATION } else { ErrorCode::REQUEST_TIMED_OUT };
    KafkaError::new(code, message)
}
