//! Stops a broker without failing the calls that other brokers route through it.
//!
//! The stopping broker refuses their new calls, which they then route elsewhere. Once it has answered the open ones, it
//! closes their links with [`DRAINED_REASON`]. That tells them that the calls which crossed the close frame have not run.

use super::{Host, LinkId, Output, Router, close_code};

/// The reason that goes with [`close_code::GOING_AWAY`] if no unanswered call of the link was passed on.
pub const DRAINED_REASON: &str = "stopping, and unanswered calls have not run";

impl<H: Host> Router<H> {
    /// Refuses the calls of other brokers from now on. Call it until it has put out [`Output::Drained`], which it does at
    /// once if it `gives_up` on their open calls.
    pub fn drain(&mut self, gives_up: bool) {
        self.is_draining = true;
        if !self.has_calls_of_brokers() {
            // The links are removed when their end is reported. Components are gone by then, and get no errors.
            let links = self.brokers.iter().filter_map(|&broker| self.peers[broker].link);
            self.output.extend(links.map(|link| Output::Close {
                link,
                code: close_code::GOING_AWAY,
                reason: DRAINED_REASON,
            }));
        } else if !gives_up {
            return;
        }
        self.output.push(Output::Drained);
    }

    fn has_calls_of_brokers(&self) -> bool {
        let calls = self.peers.iter().flat_map(|(_, peer)| peer.calls.values().flatten());
        calls.filter_map(|call| self.links.get(&call.caller)).any(|caller| self.peers[caller.peer].is_broker)
    }

    /// Reports that the other end has closed a link with [`DRAINED_REASON`]. Its unanswered calls take another route.
    pub fn closed_after_draining(&mut self, link: LinkId, now_ms: u64) {
        let peer = self.links.get(&link).and_then(|link| self.peers.get_mut(link.peer));
        let broker = peer.filter(|peer| peer.is_broker && peer.link == Some(link));
        let calls = broker.map(|broker| std::mem::take(&mut broker.calls)).unwrap_or_default();
        self.closed(link, now_ms);
        for call in calls.into_values().flatten() {
            self.retry(call);
        }
    }
}
