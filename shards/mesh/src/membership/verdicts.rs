//! What the nodes conclude together before a peer's TTL is over.
//!
//! - A peer is *dead* if its connections have ended, and both its mesh port and its HTTP port refuse every node. It is no member
//!   until its next handshake. One node's word is not enough, since that one may be behind a firewall.
//! - A member is *quiet* if no node has heard it for [`QUIET_MS`]. That is only a suspicion, and moves no partition. It needs
//!   frequent heartbeats, which are sent while some node has calls with deadlines.
//!
//! Each node tells the others what it sees itself, in a [`Watch`]. Beside a node that sends none, only the TTL decides.

use std::sync::Arc;

use queen_wire::mesh::Watch;

use super::{KnownPeer, Membership};

/// How long a member has to be unheard before calls go around it.
pub const QUIET_MS: u64 = 100;

/// The time between heartbeats while calls have deadlines. It costs about 1.5 % of a core.
const FAST_HEARTBEAT_MS: u64 = QUIET_MS / 4;

/// How long heartbeats stay frequent after a call with a deadline.
pub const DEADLINES_MS: u64 = 10_000;

/// What is known of a peer's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Process {
    /// Nothing says that it has ended.
    Running,
    /// Its connection has ended and its mesh port refuses. Its HTTP port is being dialled.
    Probed,
    /// That refuses as well.
    Refusing,
    /// All nodes see that.
    Dead,
}

impl KnownPeer {
    fn lists(&self, epoch: u64) -> bool {
        self.view.peers.iter().any(|peer| peer.epoch == epoch)
    }

    fn says(&self, what: impl Fn(&Watch) -> bool) -> bool {
        self.view.watch.as_ref().is_some_and(what)
    }

    fn is_quiet(&self, now_ms: u64) -> bool {
        self.quiet_from_ms().is_some_and(|from_ms| from_ms <= now_ms)
    }

    pub(super) fn quiet_from_ms(&self) -> Option<u64> {
        self.says(|watch| watch.beats_fast).then_some(self.heard_ms + QUIET_MS)
    }
}

impl Membership {
    /// This node has had a call with a deadline.
    pub(crate) fn note_deadlines(&mut self, now_ms: u64) {
        self.deadlines_until_ms = now_ms + DEADLINES_MS;
    }

    /// The time between this node's heartbeats.
    pub(crate) fn heartbeat_ms(&self, usual_ms: u64) -> u64 {
        let beats_fast = self.view.watch.as_ref().is_some_and(|watch| watch.beats_fast);
        if beats_fast { usual_ms.min(FAST_HEARTBEAT_MS) } else { usual_ms }
    }

    /// The epoch and the address of a peer whose HTTP port has to be dialled. Report the outcome to [`probed`](Self::probed).
    pub(crate) fn take_probe(&mut self) -> Option<(u64, String)> {
        self.probes.pop()
    }

    pub(crate) fn probed(&mut self, epoch: u64, is_refused: bool) {
        let is_awaited = |known: &KnownPeer| (known.epoch, known.process) == (epoch, Process::Probed);
        let Some((id, known)) = self.known.iter_mut().find(|(_, known)| is_awaited(known)) else { return };
        known.process = if is_refused { Process::Refusing } else { Process::Running };
        // An open port is dialled again after the next refusal of the mesh port.
        self.configured
            .iter_mut()
            .filter(|peer| peer.id.as_ref() == Some(id))
            .for_each(|peer| peer.refuses &= is_refused);
    }

    /// The peers whose views count.
    fn witnesses(&self, now_ms: u64) -> impl Iterator<Item = &KnownPeer> {
        self.heard_peers(now_ms).map(|(_, known)| known).filter(|known| !known.has_gone(false))
    }

    pub(super) fn find_dead(&mut self, now_ms: u64) {
        for (id, known) in &mut self.known {
            let is_suspect = !known.is_connected
                && known.leaving_until_ms.is_none()
                && now_ms < known.heard_ms + self.ttl_ms
                && self.configured.iter().any(|peer| peer.refuses && peer.id.as_ref() == Some(id));
            known.process = match known.process {
                Process::Probed | Process::Refusing if !is_suspect => Process::Running,
                Process::Running if is_suspect => {
                    self.probes.push((known.epoch, known.http_addr.clone()));
                    Process::Probed
                }
                process => process,
            };
        }
        let refusing = self.known.iter().filter(|(_, known)| known.process == Process::Refusing);
        let dead = refusing.filter(|(_, known)| self.refuses_all(known.epoch, now_ms)).map(|(id, _)| Arc::clone(id));
        for id in Vec::from_iter(dead) {
            self.known.entry(id).and_modify(|known| known.process = Process::Dead);
        }
    }

    fn refuses_all(&self, epoch: u64, now_ms: u64) -> bool {
        let others = || self.witnesses(now_ms).filter(|known| known.epoch != epoch);
        let agrees = |known: &KnownPeer| known.says(|watch| watch.refusing.contains(&epoch));
        others().all(|known| agrees(known) || (known.view.watch.is_some() && !known.lists(epoch)))
            && others().any(|known| known.is_connected && agrees(known))
    }

    pub(super) fn dead_epochs(&self) -> Vec<u64> {
        self.known.values().filter(|known| known.process == Process::Dead).map(|known| known.epoch).collect()
    }

    /// What this node sees itself.
    pub(super) fn watch(&self, now_ms: u64) -> Watch {
        let has_deadlines = now_ms < self.deadlines_until_ms;
        let beats_fast = self.witnesses(now_ms).all(|known| known.view.watch.is_some())
            && (has_deadlines || self.witnesses(now_ms).any(|known| known.says(|watch| watch.has_deadlines)));
        // The dead stay for their TTL, since the others may not have come to their verdict yet.
        let refusing = self.known.values().filter(|known| {
            matches!(known.process, Process::Refusing | Process::Dead) && now_ms < known.heard_ms + self.ttl_ms
        });
        Watch {
            refusing: refusing.map(|known| known.epoch).collect(),
            quiet: self.witnesses(now_ms).filter(|known| known.is_quiet(now_ms)).map(|known| known.epoch).collect(),
            has_deadlines,
            beats_fast,
        }
    }

    /// Whether a member is quiet for all nodes that this one hears. If it has several peers and hears none, the fault is
    /// probably its own.
    pub(super) fn is_quiet_for_all(&self, epoch: u64, own: &Watch, now_ms: u64) -> bool {
        let others = || self.witnesses(now_ms).filter(|known| known.epoch != epoch);
        let heard = || others().filter(|known| !known.is_quiet(now_ms));
        let agrees = |known: &KnownPeer| known.says(|watch| watch.quiet.contains(&epoch));
        let is_quiet_here = own.quiet.contains(&epoch);
        own.beats_fast
            && (is_quiet_here || self.witnesses(now_ms).all(|known| known.epoch != epoch))
            && heard().all(|known| agrees(known) || !known.lists(epoch))
            && (heard().any(agrees) || (is_quiet_here && others().next().is_none()))
    }
}
