//! Why the node could not serve, and the exit code for each reason.

use std::{io, net::SocketAddr};

use queen_bucket::OpenError;
use queen_data::UsersError;
use queen_fabric::placement::PlacementError;
use queen_runtime::ExecutorError;
use queen_store::StoreError;

use super::{mesh, rembus};
use crate::{
    auth::AuthError,
    boot::Exit,
    checks::{self, CheckError},
    child::ChildError,
};

/// Why the node could not serve, or stopped serving.
#[derive(Debug, thiserror::Error)]
pub(super) enum ServeError {
    #[error(transparent)]
    Placement(#[from] PlacementError),
    #[error("cannot read the CPUs that this process may use: {0}")]
    Available(io::Error),
    #[error(transparent)]
    Check(#[from] CheckError),
    #[error(transparent)]
    Cluster(#[from] mesh::ClusterError),
    #[error(transparent)]
    Rembus(#[from] rembus::RembusError),
    #[error("QUEEN_KAFKA_NODE_ID: the live broker at {0} has the same id; give each broker its own")]
    KafkaNodeId(String),
    #[error("QUEEN_KAFKA_NODE_ID: the live facade at {0} has the same id; give each facade its own")]
    FacadeTwin(String),
    #[error(transparent)]
    Child(#[from] ChildError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Bucket(#[from] OpenError),
    #[error(transparent)]
    Auth(#[from] AuthError),
    #[error(transparent)]
    Users(#[from] UsersError),
    #[error(
        "PORT, QUEEN_BIND_ADDR: cannot listen on {address}: {source}; stop the process that uses it, or set another port or address"
    )]
    Port { address: SocketAddr, source: io::Error },
    #[error(
        "QUEEN_MESH_PORT, QUEEN_MESH_BIND_ADDR: cannot listen on {address}: {source}; stop the process that uses it, or set another port or address"
    )]
    MeshPort { address: SocketAddr, source: io::Error },
    #[error(
        "{setting}: cannot listen on {address}: {source}; stop the process that uses it, or set another port or address"
    )]
    OtherPort { setting: &'static str, address: SocketAddr, source: io::Error },
    #[error("QUEEN_UNIX_SOCKET: cannot listen on {path:?}: {source}")]
    UnixSocket { path: String, source: io::Error },
    #[error("cannot listen for peers: {0}")]
    MeshListen(io::Error),
    #[error(transparent)]
    Executor(#[from] ExecutorError),
    #[error("cannot start the thread that returns freed memory: {0}")]
    Memory(io::Error),
    #[error("data shard {shard} cannot listen: {source}")]
    Listen { shard: usize, source: io::Error },
}

impl ServeError {
    /// Names the limit that has kept an executor from starting, if that was the reason.
    pub(super) fn of_executor(error: ExecutorError, executors: usize) -> Self {
        match &error {
            ExecutorError::Start(source) => {
                checks::locked_memory(source, executors).map_or_else(|| error.into(), Self::from)
            }
            _ => error.into(),
        }
    }

    pub(super) fn exit(&self) -> Exit {
        match self {
            Self::Placement(_)
            | Self::Port { .. }
            | Self::MeshPort { .. }
            | Self::OtherPort { .. }
            | Self::UnixSocket { .. }
            | Self::Cluster(_)
            | Self::Child(ChildError::Binary { .. })
            | Self::KafkaNodeId(_)
            | Self::FacadeTwin(_)
            | Self::Rembus(_) => Exit::Configuration,
            // The limit of open files is too low for the configured number of connections: the setting is wrong.
            Self::Check(CheckError::OpenFiles { .. }) => Exit::Configuration,
            Self::Store(error) if error.is_configuration_error() => Exit::Configuration,
            Self::Bucket(error) if error.is_configuration_error() => Exit::Configuration,
            Self::Auth(error) if error.is_configuration_error() => Exit::Configuration,
            Self::Users(error) if error.is_configuration_error() => Exit::Configuration,
            _ => Exit::Failure,
        }
    }
}
