//! What each request needs: a role, in the access levels of the HTTP routes, or else an operation on each of its resources.

use queen_auth::{Access, Operation, ResourceType, Roles};
use queen_wire::kafka::{Api, ErrorCode};

use crate::KafkaError;

/// What a kind of request needs.
#[derive(Clone, Copy, Debug)]
pub struct Needs {
    /// The role that allows it without any rule.
    pub access: Access,
    /// The operation for each type of resource that it uses. A missing role is reported as a refusal of the first.
    operations: &'static [(ResourceType, Operation)],
}

impl Needs {
    /// What this kind of request needs.
    #[must_use]
    pub fn of(api: Api) -> Self {
        use Operation::{Alter, AlterConfigs, Create, Delete, Describe, DescribeConfigs, IdempotentWrite, Read, Write};
        use ResourceType::{Cluster, Group, Topic, TransactionalId};
        let (access, operations): (_, &[_]) = match api {
            Api::ApiVersions | Api::SaslHandshake | Api::SaslAuthenticate | Api::DescribeCluster => (Access::Open, &[]),
            Api::Metadata | Api::DescribeTopicPartitions => (Access::Open, &[(Topic, Describe)]),
            Api::FindCoordinator => (Access::Open, &[(Group, Describe), (TransactionalId, Describe)]),

            Api::DescribeConfigs => {
                (Access::Read, &[(Topic, DescribeConfigs), (Cluster, DescribeConfigs), (Group, DescribeConfigs)])
            }
            Api::DescribeProducers => (Access::Read, &[(Topic, Read)]),
            Api::ListTransactions => (Access::Read, &[(TransactionalId, Describe)]),
            Api::DescribeTransactions => (Access::Read, &[(TransactionalId, Describe), (Topic, Describe)]),
            Api::ListGroups => (Access::Read, &[(Group, Describe), (Cluster, Describe)]),
            Api::DescribeGroups => (Access::Read, &[(Group, Describe)]),
            Api::ConsumerGroupDescribe | Api::ShareGroupDescribe => {
                (Access::Read, &[(Group, Describe), (Topic, Describe)])
            }
            Api::DescribeLogDirs
            | Api::DescribeAcls
            | Api::DescribeUserScramCredentials
            | Api::ListPartitionReassignments => (Access::Read, &[(Cluster, Describe)]),
            Api::DescribeClientQuotas | Api::ListConfigResources => (Access::Read, &[(Cluster, DescribeConfigs)]),

            Api::Produce => (Access::Push, &[(Topic, Write), (TransactionalId, Write)]),
            Api::InitProducerId => (Access::Push, &[(Cluster, IdempotentWrite), (TransactionalId, Write)]),
            Api::AddPartitionsToTxn => (Access::Push, &[(TransactionalId, Write), (Topic, Write)]),
            Api::EndTxn => (Access::Push, &[(TransactionalId, Write)]),

            Api::Fetch => (Access::ReadWrite, &[(Topic, Read)]),
            Api::ListOffsets | Api::OffsetForLeaderEpoch => (Access::ReadWrite, &[(Topic, Describe)]),
            Api::CreateTopics => (Access::ReadWrite, &[(Topic, Create)]),
            Api::CreatePartitions => (Access::ReadWrite, &[(Topic, Alter)]),
            Api::AlterConfigs | Api::IncrementalAlterConfigs => {
                (Access::ReadWrite, &[(Topic, AlterConfigs), (Cluster, AlterConfigs), (Group, AlterConfigs)])
            }
            Api::JoinGroup | Api::SyncGroup | Api::Heartbeat | Api::LeaveGroup => (Access::ReadWrite, &[(Group, Read)]),
            Api::ConsumerGroupHeartbeat | Api::ShareGroupHeartbeat => {
                (Access::ReadWrite, &[(Group, Read), (Topic, Describe)])
            }
            Api::OffsetCommit | Api::ShareFetch | Api::ShareAcknowledge | Api::AlterShareGroupOffsets => {
                (Access::ReadWrite, &[(Group, Read), (Topic, Read)])
            }
            Api::OffsetFetch | Api::DescribeShareGroupOffsets => {
                (Access::ReadWrite, &[(Group, Describe), (Topic, Describe)])
            }
            Api::AddOffsetsToTxn => (Access::ReadWrite, &[(Group, Read), (TransactionalId, Write)]),
            Api::TxnOffsetCommit => (Access::ReadWrite, &[(Group, Read), (TransactionalId, Write), (Topic, Read)]),

            Api::DeleteTopics | Api::DeleteRecords => (Access::Admin, &[(Topic, Delete)]),
            Api::DeleteGroups => (Access::Admin, &[(Group, Delete)]),
            Api::OffsetDelete | Api::DeleteShareGroupOffsets => (Access::Admin, &[(Group, Delete), (Topic, Read)]),
            Api::CreateAcls | Api::DeleteAcls | Api::AlterUserScramCredentials | Api::ElectLeaders => {
                (Access::Admin, &[(Cluster, Alter)])
            }
            Api::AlterClientQuotas => (Access::Admin, &[(Cluster, AlterConfigs)]),
        };
        Self { access, operations }
    }

    /// The operation on resources of this type. For a type that the request does not use, that is all of them.
    #[must_use]
    pub fn operation(self, resource_type: ResourceType) -> Operation {
        let found = self.operations.iter().find(|(listed, _)| *listed == resource_type);
        found.map_or(Operation::All, |(_, operation)| *operation)
    }

    /// Whether the request needs rights on resources of this type.
    #[must_use]
    pub fn has(self, resource_type: ResourceType) -> bool {
        self.operations.iter().any(|(listed, _)| *listed == resource_type)
    }

    /// Whether the request needs no right at all.
    #[must_use]
    pub fn is_free(self) -> bool {
        self.operations.is_empty()
    }

    /// The type of resource that the request is mainly about.
    #[must_use]
    pub fn resource_type(self) -> ResourceType {
        self.operations.first().map_or(ResourceType::Cluster, |(resource_type, _)| *resource_type)
    }
}

/// The code that clients expect if they may not use a resource of this type.
#[must_use]
pub fn refusal_code(resource_type: ResourceType) -> ErrorCode {
    match resource_type {
        ResourceType::Topic => ErrorCode::TOPIC_AUTHORIZATION_FAILED,
        ResourceType::Group => ErrorCode::GROUP_AUTHORIZATION_FAILED,
        ResourceType::Cluster => ErrorCode::CLUSTER_AUTHORIZATION_FAILED,
        ResourceType::TransactionalId => ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
    }
}

/// Checks whether these roles allow a request, on a broker without users.
///
/// # Errors
/// The code that clients expect for this kind of request, and the role that is missing.
pub fn authorize(roles: Roles, api: Api) -> Result<(), KafkaError> {
    let needs = Needs::of(api);
    if roles.allow(needs.access) {
        return Ok(());
    }
    let (api, requirement, role) = (api.name(), needs.access.requirement(), roles.strongest());
    let code = refusal_code(needs.resource_type());
    Err(KafkaError::new(code, format_args!("{api} needs {requirement}, but the token's role is {role}")))
}

/// A field of authorized operations: a bit for each operation on this type of resource that `allows` accepts. That also gets
/// the role that allows the operation.
pub fn operations(resource_type: ResourceType, allows: impl Fn(Access, Operation) -> bool) -> i32 {
    const READ: (Access, Operation) = (Access::ReadWrite, Operation::Read);
    const WRITE: (Access, Operation) = (Access::Push, Operation::Write);
    const CREATE: (Access, Operation) = (Access::ReadWrite, Operation::Create);
    const DELETE: (Access, Operation) = (Access::Admin, Operation::Delete);
    const ALTER: (Access, Operation) = (Access::ReadWrite, Operation::Alter);
    const DESCRIBE: (Access, Operation) = (Access::Open, Operation::Describe);
    const CLUSTER_ACTION: (Access, Operation) = (Access::Admin, Operation::ClusterAction);
    const DESCRIBE_CONFIGS: (Access, Operation) = (Access::Read, Operation::DescribeConfigs);
    const ALTER_CONFIGS: (Access, Operation) = (Access::ReadWrite, Operation::AlterConfigs);
    const IDEMPOTENT_WRITE: (Access, Operation) = (Access::Push, Operation::IdempotentWrite);
    let all: &[_] = match resource_type {
        ResourceType::Topic => &[READ, WRITE, CREATE, DELETE, ALTER, DESCRIBE, DESCRIBE_CONFIGS, ALTER_CONFIGS],
        ResourceType::Group => &[READ, DELETE, DESCRIBE, DESCRIBE_CONFIGS, ALTER_CONFIGS],
        ResourceType::Cluster => {
            &[CREATE, ALTER, DESCRIBE, CLUSTER_ACTION, DESCRIBE_CONFIGS, ALTER_CONFIGS, IDEMPOTENT_WRITE]
        }
        ResourceType::TransactionalId => &[WRITE, DESCRIBE],
    };
    let allowed = all.iter().filter(|(access, operation)| allows(*access, *operation));
    allowed.map(|(_, operation)| 1 << operation.code()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_logging_in_and_finding_the_brokers_need_no_operation() {
        let free = Api::ALL.iter().copied().filter(|api| Needs::of(*api).is_free());
        assert!(free.eq([Api::SaslHandshake, Api::ApiVersions, Api::SaslAuthenticate, Api::DescribeCluster]));
    }

    #[test]
    fn a_writer_may_run_transactions_without_offsets_and_a_reader_may_look_at_them() {
        let apis = [
            Api::AddPartitionsToTxn,
            Api::EndTxn,
            Api::AddOffsetsToTxn,
            Api::TxnOffsetCommit,
            Api::DescribeTransactions,
        ];
        let codes =
            |role| apis.map(|api| authorize(Roles::from_names([role]), api).err().map_or(0, |error| error.code.0));
        assert_eq!(codes("write-only"), [0, 0, 30, 30, 53]);
        assert_eq!(codes("read-only"), [53, 53, 30, 30, 0]);
        assert_eq!(codes("read-write"), [0; 5]);
    }
}
