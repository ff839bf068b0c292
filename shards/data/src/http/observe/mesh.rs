//! The report about the mesh, in the form that operators and the tools of queen-engine expect.

use std::rc::Rc;

use queen_contracts::{
    control::Control,
    mesh::{Counts, Report},
    store::StoreAnswer,
};
use queen_wire::json::write::{Value, member};

use crate::http::{
    handler::{ApiError, Call, Edge, HandlerOutcome, Reply, append_array},
    system::append_switches,
};

/// The name that queen-engine has for this transport.
const TRANSPORT: &str = "tcp-mesh";

impl Edge {
    /// Returns the state of the mesh and the maintenance switches.
    pub(crate) fn mesh_stats(self: &Rc<Self>, call: &Call<'_>) -> HandlerOutcome {
        let edge = Rc::clone(self);
        call.respond_with(async move { edge.mesh_reply().await })
    }

    async fn mesh_reply(&self) -> Result<Reply, ApiError> {
        let control = self.store.control_now()?;
        let report = self.mesh.report().await?;
        match control.await.answer {
            StoreAnswer::Control { control, .. } => Ok(render(&report, &control)),
            other => unreachable!("asked for switches, got {other:?}"),
        }
    }
}

fn render(report: &Report, control: &Control) -> Reply {
    if let Some(alone) = report.alone {
        return Reply::object(200, |body| {
            member(body, "enabled").boolean(false);
            member(body, "reason").plain(alone.word());
            append_switches(body, control);
        });
    }
    let total = |counts: &Counts| counts.iter().map(|(_, count)| count).sum::<u64>();
    let alive = report.senders.iter().filter(|sender| sender.is_alive).count();
    let failures = total(&report.handshake_failures);
    Reply::object(200, |body| {
        member(body, "enabled").boolean(true);
        member(body, "server_id").text(&report.members.me);
        member(body, "transport").plain(TRANSPORT);
        member(body, "port").number(report.port.into());
        member(body, "authenticated").boolean(report.has_secret);
        member(body, "peer_count").number(report.peers.len() as u64);
        append_array(body, "peers", &report.peers, |body, peer| {
            member(body, "host").text(&peer.host);
            member(body, "port").number(peer.port.into());
            member(body, "connected").boolean(peer.is_connected);
            member(body, "resolved").boolean(peer.is_connected);
            member(body, "resolved_ip").or_null(peer.remote, |value, remote| value.text(&remote.to_string()));
            member(body, "server_id").or_null(peer.server_id.as_deref(), Value::text);
            member(body, "messages_sent").number(total(&peer.sent));
            member(body, "messages_dropped").number(peer.dropped);
        });
        member(body, "servers_alive").number(alive as u64);
        member(body, "servers_dead").number((report.senders.len() - alive) as u64);
        append_array(body, "servers", &report.senders, |body, sender| {
            member(body, "server_id").text(&sender.server_id);
            member(body, "alive").boolean(sender.is_alive);
            member(body, "messages_received").number(total(&sender.received));
        });
        member(body, "eph_members").number(report.members.members.len() as u64);
        member(body, "messages_sent").number(report.peers.iter().map(|peer| total(&peer.sent)).sum());
        member(body, "messages_received").number(report.senders.iter().map(|sender| total(&sender.received)).sum());
        let dropped = report.peers.iter().map(|peer| peer.dropped).sum::<u64>() + report.dropped_locally;
        member(body, "messages_dropped").number(dropped);
        member(body, "signature_failures").number(failures);
        member(body, "handshake_failures").number(failures);
        append_counts(body, "handshake_failures_by_reason", &report.handshake_failures);
        append_counts(body, "faults_by_reason", &report.faults);
        member(body, "sequence_rejections").number(0);
        append_switches(body, control);
    })
}

fn append_counts(body: &mut Vec<u8>, name: &str, counts: &Counts) {
    member(body, name).object(|body| counts.iter().for_each(|(word, count)| member(body, word).number(*count)));
}
