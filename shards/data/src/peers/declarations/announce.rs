//! Sends declarations to the other members: each one when it is made, and all of them when a link comes up. So a new
//! node learns all declarations, and a member gets those that it has missed.

use std::{cell::Cell, future::poll_fn, rc::Rc, time::Duration};

use futures_util::future::OptionFuture;
use queen_coop as coop;
use queen_fabric::port::Ticket;
use queen_ids::QueueKey;
use queen_runtime::{self as rt, Notify, Task, timeout};
use queen_wire::peer::{self, Declaration, DeclarationState};

use crate::{
    peers::{
        Peers, convert,
        link::{ConnectionLost, Link},
    },
    shard::{
        error::{ApiError, Code},
        protocol::{Answer, Failed},
    },
};

/// The timeout for each declaration when a member is sent all of them.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// The pause before a declaration is sent again to a member that was overloaded.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The pause between two passes over all declarations for one member.
const ROUND_PAUSE: Duration = Duration::from_millis(500);

/// The changes that a node has missed although the link to it stayed up: it was overloaded, or no member for a moment.
#[derive(Default)]
pub(in crate::peers) struct Missed {
    first_revision: Cell<Option<u64>>,
    noted: Notify,
}

impl Missed {
    fn note(&self, revision: u64) {
        self.first_revision.set(Some(self.first_revision.get().map_or(revision, |first| first.min(revision))));
        self.noted.notify();
    }
}

impl Peers {
    /// Announces a declaration or deletion to the other members, and answers when they and the other parts of a sharded queue have it. Without a ticket nothing is
    /// announced: another broker has announced the change, or it reverts a declaration that was not announced.
    pub(super) fn answer_after_broadcast(
        self: &Rc<Self>,
        ticket: Option<Ticket>,
        mut answer: Answer,
        announcement: Option<Declaration>,
    ) {
        let parts_told = self.parts_told();
        if ticket.is_none() || announcement.is_none() && parts_told.is_none() {
            return self.answer(ticket, Ok(answer));
        }
        let peers = Rc::clone(self);
        rt::spawn_local(async move {
            OptionFuture::from(parts_told).await;
            let Some(announcement) = announcement else { return peers.answer(ticket, Ok(answer)) };
            let (existed, failed) = peers.broadcast_declaration(announcement).await;
            match &mut answer {
                Answer::Configured(configured) => configured.failed = failed,
                Answer::Deleted(deleted) => {
                    deleted.existed |= existed;
                    deleted.failed = failed;
                }
                other => unreachable!("only declarations and deletions are announced, not {other:?}"),
            }
            peers.answer(ticket, Ok(answer));
        })
        .detach();
    }

    /// Announces a declaration or deletion to every other member. Returns whether any of them had the deleted queue,
    /// and the members that failed. Those learn of the change later, and so do former members.
    async fn broadcast_declaration(&self, declaration: Declaration) -> (bool, Vec<Failed>) {
        let (mut existed, mut failed) = (false, Vec::new());
        let tenant = declaration.key.tenant;
        let revision = self.declarations.known.revision_of(&declaration.key);
        let ask = match declaration.updated_at_ms {
            0 => peer::Ask::Delete { queue: declaration.key.queue },
            _ => peer::Ask::Declare(declaration),
        };
        let answers = self.broadcast(tenant, ask).await;
        if let Some(revision) = revision {
            let has_it = |link: &Link| answers.iter().any(|(node, answer)| *node == link.member().id && answer.is_ok());
            self.links.all().iter().filter(|link| !has_it(link)).for_each(|link| link.missed.note(revision));
        }
        for (node, answer) in answers {
            match answer {
                Ok(peer::Answer::Dropped { existed: existed_there, .. }) => existed |= existed_there,
                Ok(peer::Answer::Declared { .. }) => {}
                Ok(_) => failed.push(Failed { node, why: ApiError::unsupported() }),
                Err(why) => failed.push(Failed { node, why }),
            }
        }
        (existed, failed)
    }

    /// Called when the link to a member has come up. Sends it all declarations. With a common database, this node reads
    /// that again instead. Until it is dropped, the task then sends what the member misses.
    pub(in crate::peers) fn link_is_up(self: &Rc<Self>, link: &Rc<Link>) -> Task<()> {
        self.reread_declarations();
        link.missed.first_revision.set(self.keeps_own_declarations().then_some(0));
        let (peers, link) = (Rc::clone(self), Rc::clone(link));
        rt::spawn_local(async move {
            loop {
                let Some(revision) = link.missed.first_revision.take() else {
                    link.missed.noted.wait().await;
                    continue;
                };
                if let Err(error) = peers.send_from(&link, revision).await {
                    let node = &link.member().id;
                    tracing::debug!(shard = peers.id(), "cannot send all declarations to {node}: {error}");
                    link.missed.note(revision);
                }
                rt::sleep(ROUND_PAUSE).await;
            }
        })
    }

    /// Sends the declarations and tombstones from a revision on over a link. Fails if the link does.
    async fn send_from(&self, link: &Rc<Link>, revision: u64) -> Result<(), ApiError> {
        let mut last = None;
        while let Some((key, declaration)) = self.declarations.known.next_after(last.as_ref()) {
            coop::spend(1);
            rt::yield_if_spent().await;
            // What this node has only read from a common database may be outdated.
            let is_relevant = self.keeps_own_declarations() || self.node_id() == Some(&*declaration.origin);
            if !is_relevant || self.declarations.known.revision_of(&key) < Some(revision) {
                last = Some(key);
                continue;
            }
            let request = convert::request(key.tenant, peer::Ask::Declare(declaration));
            loop {
                let mut sent = match link.ask(&request) {
                    Ok(sent) => sent,
                    // The peer accepts no more requests for now.
                    Err(error) if error.code == Code::Overloaded => {
                        rt::sleep(RETRY_PAUSE).await;
                        continue;
                    }
                    Err(error) => return Err(error),
                };
                match timeout(ANSWER_TIMEOUT, poll_fn(|cx| sent.poll(cx))).await {
                    None | Some(Err(ConnectionLost)) => {
                        return Err(ApiError::forward_failed("The node did not answer"));
                    }
                    Some(Ok(peer::Answer::Refused(refusal))) => {
                        let error = convert::local_error(refusal);
                        if error.code != Code::Overloaded {
                            let (queue, node) = (&key.queue, &link.member().id);
                            tracing::warn!(queue, "{node} rejected a declaration: {error}");
                            break;
                        }
                        rt::sleep(RETRY_PAUSE).await;
                    }
                    Some(Ok(_)) => break,
                }
            }
            last = Some(key);
        }
        Ok(())
    }
}

/// A declaration as the members send it to each other, or a deletion if there are no options.
pub(super) fn declaration(
    key: &QueueKey,
    updated_at_ms: u64,
    origin: &str,
    options_text: Option<String>,
) -> Declaration {
    Declaration {
        key: key.clone(),
        updated_at_ms,
        origin: origin.to_owned(),
        state: options_text.map_or(DeclarationState::Deleted, DeclarationState::Declared),
    }
}

/// The deletion of a queue that is not known to be declared. It has no time, and is announced as the deletion of
/// whatever the other members have of the queue.
pub(in crate::peers) fn undeclared_deletion(key: &QueueKey) -> Declaration {
    declaration(key, 0, "", None)
}
