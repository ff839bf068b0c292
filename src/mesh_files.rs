//! Reads the files of the mesh's peers and secrets again at SIGHUP, and passes them to the mesh role and the data shards.

use std::sync::{Arc, Mutex, PoisonError};

use arc_swap::ArcSwap;
use futures_channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};
use queen_mesh::Reloaded;
use queen_wire::mesh::Secret;

use crate::{boot::variable, settings::Mesh};

/// The end that reads the files.
pub struct MeshFiles {
    /// The settings in force. The lock keeps an earlier reload from overtaking a later one.
    settings: Mutex<Mesh>,
    secret: Option<Arc<ArcSwap<Secret>>>,
    reloads: UnboundedSender<Reloaded>,
}

/// The end that the roles get.
#[derive(Debug)]
pub struct MeshUpdates {
    /// The latest secret, for the data shards.
    pub secret: Option<Arc<ArcSwap<Secret>>>,
    /// One item for each reload, for the mesh role.
    pub reloads: UnboundedReceiver<Reloaded>,
}

/// Makes both ends. The first is `None` without a mesh, or without a file.
pub fn open(settings: &Mesh) -> (Option<Arc<MeshFiles>>, MeshUpdates) {
    let secret = settings.secrets().map(|secret| Arc::new(ArcSwap::from_pointee(secret)));
    let (sender, reloads) = unbounded();
    let has_mesh = settings.enabled && settings.peers().is_ok_and(|peers| !peers.is_empty());
    let files = MeshFiles { settings: Mutex::new(settings.clone()), secret: secret.clone(), reloads: sender };
    ((has_mesh && Mesh::has_files(variable)).then(|| Arc::new(files)), MeshUpdates { secret, reloads })
}

impl MeshFiles {
    /// Applies all files, or none if one of them is bad. It blocks.
    pub fn reload(&self) {
        let mut settings = self.settings.lock().unwrap_or_else(PoisonError::into_inner);
        let read = match settings.reread(variable) {
            Ok(read) => read,
            Err(error) => return tracing::error!("SIGHUP: kept the mesh's peers and secrets: {error}"),
        };
        let peers = read.peers().unwrap_or_default();
        let secret = read.secrets().filter(|secret| Some(secret) != settings.secrets().as_ref());
        if let (Some(shared), Some(secret)) = (&self.secret, &secret) {
            shared.store(Arc::new(secret.clone()));
        }
        let names = Vec::from_iter(peers.iter().map(ToString::to_string)).join(", ");
        let secrets = if secret.is_some() { "new" } else { "unchanged" };
        let _sent_or_stopped = self.reloads.unbounded_send(Reloaded { peers, secret });
        tracing::info!("SIGHUP: reloaded the mesh's files: the secrets are {secrets}, and the peers are {names}");
        *settings = read;
    }
}
