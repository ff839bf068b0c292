//! What machines ask before they act on a node: `/livez`, `/readyz` and `/health`. Cheap, and the same for every caller.

use std::sync::atomic::Ordering;

use queen_wire::{json::write::member, target::Query};

use super::ENGINE;
use crate::{
    http::handler::{ApiError, Call, Code, Edge, HandlerOutcome, HandlerResult, Reply, ResponseBuffer},
    shard::{health::Phase, store_health::StoreState},
};

/// Whether a path is a probe's, or the live report's. A stopping node answers these even on new connections.
pub(crate) fn is_probe(path: &str) -> bool {
    matches!(path, "/livez" | "/readyz" | "/health" | "/api/v1/live")
}

impl Edge {
    /// `/livez`: whether all executors make progress. A supervisor restarts the node if not.
    pub(crate) fn livez(&self, call: &Call<'_>, out: &mut ResponseBuffer) -> HandlerOutcome {
        let (status, append) = self.liveness();
        out.object(&call.frame, status, append);
        HandlerOutcome::Done
    }

    /// The status of `/livez`, and what appends the members of its body.
    pub(crate) fn liveness(&self) -> (u16, impl FnOnce(&mut Vec<u8>)) {
        let stalled: Vec<String> = self.node.stalled_roles().collect();
        let (status, state) = if stalled.is_empty() { (200, "alive") } else { (503, "stalled") };
        (status, move |body: &mut Vec<u8>| {
            member(body, "status").plain(state);
            append_list(body, "stalled", &stalled);
        })
    }

    /// `/readyz`: whether the node takes new clients. A load balancer sends them elsewhere if not.
    pub(crate) fn readyz(&self, call: &Call<'_>, out: &mut ResponseBuffer) -> HandlerResult {
        let needs_store = match Query::new(call.request.query).once("for")?.as_deref() {
            None => false,
            Some("durable") => true,
            Some(_) => {
                let message = "`for` must be `durable`; leave it out to ask about ephemeral queues alone";
                return Err(ApiError::new(Code::BadRequest, message));
            }
        };
        let store = if needs_store { self.node.store_health.state() } else { StoreState::Connected };
        let (status, state) = match self.node.phase() {
            Phase::Starting => (503, "starting"),
            Phase::Stopping => (503, "stopping"),
            // Consumers must stay while the disk is full, since they can drain it.
            Phase::Serving if store.serves_pops() && self.why_nobody_is_served().is_none() => (200, "ready"),
            Phase::Serving => (503, "degraded"),
        };
        let degraded = self.degraded(store, needs_store && self.node.spool_status().is_stalled);
        Ok(answer(call, out, status, state, |body| append_list(body, "degraded", degraded)))
    }

    /// `/health`: the node's state for people and dashboards. A node without its database is degraded, but serves.
    /// With `QUEEN_HEALTH_NEEDS_STORE` it is unhealthy.
    pub(crate) fn health(&self, call: &Call<'_>, out: &mut ResponseBuffer) -> HandlerOutcome {
        let store = self.node.store_health.state();
        let degraded = self.degraded(store, self.node.spool_status().is_stalled);
        let (status, state) = match self.node.phase() {
            Phase::Stopping => (503, "stopping"),
            Phase::Starting | Phase::Serving if degraded.is_empty() => (200, "healthy"),
            Phase::Starting | Phase::Serving if self.node.config.health_needs_store && !store.serves_pops() => {
                (503, "unhealthy")
            }
            Phase::Starting | Phase::Serving => (200, "degraded"),
        };
        answer(call, out, status, state, |body| {
            append_list(body, "degraded", degraded);
            member(body, "database").plain(store.word());
            member(body, "engine").plain(ENGINE);
            member(body, "version").text(self.node.version);
        })
    }

    /// What does not work at the moment, and why.
    fn degraded(&self, store: StoreState, is_spool_stalled: bool) -> &'static [&'static str] {
        let users = || -> Option<&[_]> {
            let is_damaged = self.node.has_damaged_users.load(Ordering::Relaxed);
            is_damaged
                .then_some(&["users: some stored rows are damaged, so changes do not arrive; the log has the remedy"])
        };
        let store = Some(degraded_store(store, is_spool_stalled)).filter(|reasons| !reasons.is_empty());
        self.why_nobody_is_served().or(store).or_else(users).unwrap_or_default()
    }

    fn why_nobody_is_served(&self) -> Option<&'static [&'static str]> {
        if self.node.refuses_clients() {
            Some(&["all clients are refused: the store has users or rules, and this broker lacks QUEEN_USERS=true"])
        } else if self.users.as_ref().is_some_and(|users| !users.are_known()) {
            Some(&["only operators are served: the users and rules have not been read from the store yet"])
        } else if self.check_cluster_users().is_err() {
            Some(&[
                "ephemeral queues are refused: another broker has users or rules, and this one lacks QUEEN_USERS=true",
            ])
        } else if self.mesh.members().as_ref().is_some_and(|members| {
            members.is_unlisted || members.is_starting && matches!(self.node.phase(), Phase::Serving)
        }) {
            Some(&["ephemeral queues are refused: the other brokers do not list this one, or cannot reach it"])
        } else {
            None
        }
    }
}

fn degraded_store(store: StoreState, is_spool_stalled: bool) -> &'static [&'static str] {
    match store {
        StoreState::Connected if is_spool_stalled => {
            &["durable queues: the spool cannot be drained, so new pushes are not stored; the log has the cause"]
        }
        StoreState::Connected => &[],
        StoreState::Full => &["durable queues: the disk is full, so pushes fail; delete queues, or free space on it"],
        StoreState::Exhausted => {
            &["durable queues: the disk is full, so pushes and pops fail; delete queues, or free space on it"]
        }
        StoreState::Disconnected => &["durable queues: the database cannot be reached or used"],
    }
}

fn answer(
    call: &Call<'_>,
    out: &mut ResponseBuffer,
    status: u16,
    state: &str,
    append: impl FnOnce(&mut Vec<u8>),
) -> HandlerOutcome {
    let reply = Reply::object(status, |body| {
        member(body, "status").plain(state);
        append(body);
    });
    call.reply(out, &reply)
}

/// Appends a list, unless it is empty.
fn append_list(body: &mut Vec<u8>, name: &str, texts: &[impl AsRef<str>]) {
    if !texts.is_empty() {
        member(body, name).array(texts, |text, value| value.text(text.as_ref()));
    }
}
