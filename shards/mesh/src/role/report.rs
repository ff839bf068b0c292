//! Reports the state of the mesh.

use std::{collections::BTreeMap, sync::Arc};

use queen_contracts::mesh::{Counts, PeerReport, Report, SenderReport};

use super::Role;
use crate::FrameKind;

impl Role {
    pub(super) fn report(&self) -> Report {
        let node = self.node.borrow();
        let stats = node.stats();
        let configured = node.peers().iter().zip(stats.peers).enumerate();
        let peers = configured.map(|(index, (peer, stats))| PeerReport {
            host: peer.host.clone(),
            port: peer.port,
            server_id: stats.server_id,
            is_connected: stats.connected,
            remote: self.remote_of(index),
            sent: by_name(&stats.sent),
            dropped: stats.dropped,
        });
        let received = |id: &Arc<str>| {
            let of_id = stats.received.iter().filter(|((of, _), _)| of == id);
            of_id.map(|((_, kind), &count)| (kind.word(), count)).collect()
        };
        Report {
            alone: self.config.alone,
            has_secret: self.config.node.secret.is_some(),
            port: self.config.listen.port(),
            peers: peers.collect(),
            senders: node
                .alive(self.now_ms())
                .map(|(id, is_alive)| SenderReport { server_id: Arc::clone(id), is_alive, received: received(id) })
                .collect(),
            handshake_failures: stats.handshake_failures.into_iter().collect(),
            faults: stats.faults.into_iter().collect(),
            by_previous_secret: stats.by_previous_secret,
            dropped_locally: self.dropped_locally.get(),
            members: Arc::clone(&self.members.borrow()),
        }
    }
}

fn by_name(counts: &BTreeMap<FrameKind, u64>) -> Counts {
    counts.iter().map(|(kind, &count)| (kind.word(), count)).collect()
}
