//! Finds an inbox that was opened before the members changed. An inbox stays where it is, but its name leads elsewhere once its
//! node is leaving, or if it was chosen and now hashes to another member.
//!
//! The node that gets such a reply offers it to the others. An offer is a push without a partition. It is taken if the inbox is
//! open, and is never passed on.

use std::{future::poll_fn, rc::Rc, time::Duration};

use futures_util::{StreamExt, stream::FuturesUnordered};
use queen_ephemeral::inbox::{self, GeneratedName};
use queen_runtime as rt;
use queen_wire::peer::{Answer, Ask, UNSUPPORTED};

use super::{Peers, convert, link::Link};
use crate::shard::{error::ApiError, protocol::PushAsk};

/// How long a reply waits for a silent node before it counts as late.
const OFFER_TIMEOUT: Duration = Duration::from_secs(1);

/// Whether a push is an offer.
pub(crate) fn is_offer(partition: &str) -> bool {
    partition.is_empty()
}

impl Peers {
    /// The links to the nodes that may have an inbox which is not open on this shard. Nearly always, there are none.
    fn possible_holders(&self, tenant: queen_ids::TenantId, name: &str) -> Vec<Rc<Link>> {
        if !self.links.may_have_older_calls(self) || !inbox::is_inbox(name) || self.has_inbox(tenant, name) {
            return Vec::new();
        }
        let epoch = GeneratedName::parse(name).map(|name| name.epoch);
        let mut links = self.links.all();
        links.retain(|link| link.is_up() && epoch.is_none_or(|epoch| epoch == link.member().epoch));
        links
    }

    /// Whether a reply that this shard has no inbox for has to be [offered](Self::offer_reply).
    pub(crate) fn may_be_elsewhere(&self, tenant: queen_ids::TenantId, name: &str) -> bool {
        !self.possible_holders(tenant, name).is_empty()
    }

    /// Returns the result at the node that has its inbox. If none has, it is late.
    pub(crate) async fn offer_reply(&self, reply: PushAsk) -> Result<u32, ApiError> {
        let (tenant, messages, links) =
            (reply.key.tenant, reply.ends.len() as u32, self.possible_holders(reply.key.tenant, &reply.key.queue));
        let mut ask = convert::peer_push(reply)?;
        if let Ask::Push(push) = &mut ask {
            push.partition.clear();
        }
        let request = convert::request(tenant, ask);
        let sent = links.iter().filter_map(|link| link.ask(&request).ok());
        let mut answers = FuturesUnordered::from_iter(sent.map(|mut sent| poll_fn(move |cx| sent.poll(cx))));
        let taken = async {
            loop {
                match answers.next().await? {
                    Ok(Answer::Pushed(messages)) => return Some(Ok(messages)),
                    Ok(Answer::Refused(refusal)) if refusal.code != UNSUPPORTED => {
                        return Some(Err(convert::local_error(refusal)));
                    }
                    _ => {}
                }
            }
        };
        rt::timeout(OFFER_TIMEOUT, taken).await.flatten().unwrap_or_else(|| {
            self.engine.borrow_mut().count_late_replies(messages.into());
            Ok(messages)
        })
    }
}
