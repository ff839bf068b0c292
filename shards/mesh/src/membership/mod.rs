//! Which nodes are members: those that are configured, authenticated and alive, do not leave, and place partitions in
//! the same way.
//!
//! A node is a member if its listener has authenticated on a connection that this node dialled to a configured peer,
//! and its dialer has authenticated with the same id and sent the address of its HTTP port. So both directions work,
//! and neither the address nor the id can be forged. Without a secret there is no authentication, and a node is its
//! only member.
//!
//! Each node sends its peers a [`View`] of the nodes that it hears in this way, and they count those as well. So all agree on
//! the members although two of them are cut off from each other, or only some list a new one. A view has nothing from other
//! views, so a dead node is dropped as soon as the last peer has missed it.
//!
//! Once any node has users, those that would not enforce rules count as leaving. They come to the same result themselves, and
//! hand their partitions over.

mod verdicts;

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use queen_fabric::members::{Member, Members};
use queen_wire::mesh::{HeardPeer, Identity, PeerIdentity, View, is_server_id};

use self::verdicts::Process;
pub use self::verdicts::{DEADLINES_MS, QUIET_MS};
use crate::startup::{Contacts, Startup};

/// How long a node still counts as configured after it was taken off the list. It may be there under another name.
const RENAMING_MS: u64 = 2_000;

/// How long a node is left out after it has announced that it leaves, unless it comes back as another incarnation.
/// Then it has to be heard again.
pub const LEAVING_MS: u64 = 30_000;

/// The longest base address, in bytes.
const HTTP_ADDR_BYTES_MAX: usize = 300;

/// Turns the base address that a peer has announced into one that can be dialled from here. A peer that does not know
/// its own address announces an unspecified one: the address of its connection replaces it. Returns `None` if the text
/// is not a base address.
fn reachable(announced: &str, remote: IpAddr) -> Option<String> {
    let (scheme, authority) = announced.split_once("://").filter(|(scheme, _)| matches!(*scheme, "http" | "https"))?;
    let fits = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_' | b':' | b'[' | b']');
    if authority.is_empty() || announced.len() > HTTP_ADDR_BYTES_MAX || !authority.bytes().all(fits) {
        return None;
    }
    match authority.parse::<SocketAddr>() {
        Ok(address) if address.ip().is_unspecified() => {
            Some(format!("{scheme}://{}", SocketAddr::new(remote.to_canonical(), address.port())))
        }
        _ => Some(announced.to_owned()),
    }
}

/// What this node knows of one server id.
struct KnownPeer {
    http_addr: String,
    epoch: u64,
    heard_ms: u64,
    /// How many times connections with it were lost silently.
    losses: u64,
    /// Until when it is left out because it leaves.
    leaving_until_ms: Option<u64>,
    /// It runs without `QUEEN_USERS`.
    lacks_users: bool,
    /// What it has said last. That holds while it is away, since its users' messages are still here.
    has_users: bool,
    /// Whether its connection to this node is open.
    is_connected: bool,
    /// Until when it counts as configured although it was taken off the list.
    configured_until_ms: u64,
    /// The last one that it has sent. Older releases send none.
    view: View,
    process: Process,
}

impl KnownPeer {
    fn is_leaving(&self, requires_users: bool) -> bool {
        (requires_users && self.lacks_users) || self.leaving_until_ms.is_some_and(|until_ms| self.heard_ms < until_ms)
    }

    fn has_gone(&self, requires_users: bool) -> bool {
        !self.is_connected && self.is_leaving(requires_users)
    }

    fn hears(&self, me: &Identity) -> bool {
        self.view.peers.iter().any(|peer| peer.server_id == me.server_id && peer.epoch == me.epoch)
    }
}

/// An entry of the list of peers.
#[derive(Clone, Default)]
struct ConfiguredPeer {
    host: Arc<str>,
    /// The id that it has authenticated with.
    id: Option<Arc<str>>,
    /// Whether this node's connection to it is up.
    is_up: bool,
    /// Whether an attempt to connect has failed.
    has_failed: bool,
    /// Whether the last one was refused, or closed before the handshake.
    refuses: bool,
}

/// Another node that is a member or leaving.
struct Present {
    member: Member,
    is_leaving: bool,
}

/// The members as this node sees them.
pub(crate) struct Membership {
    me: Identity,
    ttl_ms: u64,
    configured: Vec<ConfiguredPeer>,
    known: BTreeMap<Arc<str>, KnownPeer>,
    is_leaving: bool,
    has_users: bool,
    /// Until when this node counts as having calls with deadlines.
    deadlines_until_ms: u64,
    /// The HTTP ports that the caller has yet to dial.
    probes: Vec<(u64, String)>,
    startup: Startup,
    view: View,
    snapshot: Members,
}

impl Membership {
    /// The membership of a node that starts now. `hosts` are those of the configured peers, or none if there is no secret
    /// to authenticate them with.
    pub(crate) fn new(me: Identity, hosts: Vec<Arc<str>>, ttl_ms: u64, now_ms: u64) -> Self {
        let peers = hosts.len();
        let snapshot = Members {
            version: 1,
            members: vec![Member::new(&me.server_id, &me.http_addr, me.epoch)],
            me: me.server_id.as_str().into(),
            is_starting: peers > 0,
            ..Members::default()
        };
        Self {
            me,
            ttl_ms,
            configured: hosts.into_iter().map(|host| ConfiguredPeer { host, ..ConfiguredPeer::default() }).collect(),
            known: BTreeMap::new(),
            is_leaving: false,
            has_users: false,
            deadlines_until_ms: 0,
            probes: Vec::new(),
            startup: Startup::new(peers > 0, now_ms),
            view: View::default(),
            snapshot,
        }
    }

    pub(crate) fn snapshot(&self) -> &Members {
        &self.snapshot
    }

    /// What this node tells its peers.
    pub(crate) fn view(&self) -> &View {
        &self.view
    }

    /// Replaces the configured peers. Each has its host, and its index in the old list if it was there.
    pub(crate) fn set_configured(&mut self, peers: Vec<(Arc<str>, Option<usize>)>, now_ms: u64) {
        for id in self.configured.iter().filter_map(|peer| peer.id.as_ref()) {
            if let Some(known) = self.known.get_mut(id) {
                known.configured_until_ms = now_ms + RENAMING_MS;
            }
        }
        let kept = |before: Option<usize>| before.map(|at| self.configured[at].clone()).unwrap_or_default();
        self.configured = peers.into_iter().map(|(host, before)| ConfiguredPeer { host, ..kept(before) }).collect();
    }

    /// Notes which connections to the configured peers are up, and which ids have one to this node.
    pub(crate) fn set_connections(&mut self, is_up: impl Fn(usize) -> bool, is_connected: impl Fn(&Arc<str>) -> bool) {
        self.configured.iter_mut().enumerate().for_each(|(index, peer)| peer.is_up = is_up(index));
        self.known.iter_mut().for_each(|(id, known)| known.is_connected = is_connected(id));
    }

    /// A configured peer could not be connected to.
    pub(crate) fn dial_failed(&mut self, peer: usize, is_refused: bool) {
        if let Some(peer) = self.configured.get_mut(peer) {
            (peer.has_failed, peer.refuses) = (true, is_refused);
        }
    }

    /// Notes whether the last attempt to connect to a configured peer was refused.
    pub(crate) fn set_refuses(&mut self, peer: usize, refuses: bool) {
        if let Some(peer) = self.configured.get_mut(peer) {
            peer.refuses = refuses;
        }
    }

    /// The listener of a configured peer has authenticated with this id.
    pub(crate) fn listener_proved(&mut self, peer: usize, id: &Arc<str>) {
        self.configured[peer].id = Some(Arc::clone(id));
        self.configured[peer].refuses = false;
    }

    /// A dialer has authenticated as this peer, from the address `remote`.
    pub(crate) fn dialer_proved(&mut self, peer: &PeerIdentity, remote: IpAddr, now_ms: u64) {
        let http_addr = peer.http_addr.as_deref().and_then(|announced| reachable(announced, remote));
        let (true, Some(http_addr), Some(epoch)) = (peer.places, http_addr, peer.epoch) else { return };
        let id: Arc<str> = peer.server_id.as_str().into();
        let before = self.known.get(&id).filter(|known| known.epoch == epoch);
        let leaving_until_ms = before.and_then(|known| known.leaving_until_ms);
        let losses = before.map_or(0, |known| known.losses);
        let lacks_users = peer.lacks_users;
        let has_users = !lacks_users && self.known.get(&id).is_some_and(|known| known.has_users);
        let configured_until_ms = before.map_or(0, |known| known.configured_until_ms);
        let recent = before.filter(|known| now_ms < known.heard_ms + self.ttl_ms);
        let view = recent.map(|known| known.view.clone()).unwrap_or_default();
        let known = KnownPeer {
            http_addr,
            epoch,
            heard_ms: now_ms,
            losses,
            leaving_until_ms,
            lacks_users,
            has_users,
            is_connected: true,
            configured_until_ms,
            view,
            process: Process::Running,
        };
        self.known.insert(id, known);
    }

    /// A peer has sent its view, from the address `remote`.
    pub(crate) fn set_view(&mut self, id: &str, mut view: View, remote: IpAddr) {
        let Some(known) = self.known.get_mut(id) else { return };
        view.peers.retain(|peer| is_server_id(&peer.server_id) && reachable(&peer.http_addr, remote).is_some());
        let has_heard = known.hears(&self.me);
        known.view = view;
        // What this node sends no longer arrives there.
        known.losses += u64::from(has_heard && !known.hears(&self.me));
    }

    /// A frame came from an id on an authenticated connection.
    pub(crate) fn heard(&mut self, id: &str, now_ms: u64) {
        if let Some(known) = self.known.get_mut(id) {
            known.heard_ms = now_ms;
        }
    }

    /// A peer has announced that it owns nothing from now on.
    pub(crate) fn leaves(&mut self, id: &str, now_ms: u64) {
        if let Some(known) = self.known.get_mut(id) {
            known.leaving_until_ms = Some(now_ms + LEAVING_MS);
        }
    }

    /// Notes whether a peer, or this node, has a user, a rule or a client quota.
    pub(crate) fn set_has_users(&mut self, id: &str, has_users: bool) {
        if id == self.me.server_id {
            self.has_users = has_users;
        } else if let Some(known) = self.known.get_mut(id) {
            known.has_users = has_users;
        }
    }

    /// A connection with an id was lost silently.
    pub(crate) fn lost(&mut self, id: &str) {
        if let Some(known) = self.known.get_mut(id) {
            known.losses += 1;
        }
    }

    /// Forgets an id.
    pub(crate) fn forget(&mut self, id: &str) {
        self.known.remove(id);
    }

    /// This node owns nothing from now on.
    pub(crate) fn leave(&mut self) {
        self.is_leaving = true;
    }

    /// Ids that certainly belong to no configured peer, because each of those has authenticated with another id.
    pub(crate) fn unconfigured(&self) -> impl Iterator<Item = Arc<str>> {
        let are_all_known = self.configured.iter().all(|peer| peer.id.is_some());
        let others = self.known.keys().filter(move |id| are_all_known && !self.is_configured(id));
        others.cloned()
    }

    fn is_configured(&self, id: &str) -> bool {
        self.host_of(id).is_some()
    }

    fn host_of(&self, id: &str) -> Option<Arc<str>> {
        self.configured.iter().find(|peer| peer.id.as_deref() == Some(id)).map(|peer| Arc::clone(&peer.host))
    }

    /// The ids of the configured peers that accept this node's connection.
    fn accepting(&self) -> impl Iterator<Item = &str> {
        self.configured.iter().filter(|peer| peer.is_up).filter_map(|peer| peer.id.as_deref())
    }

    /// The configured peers that are alive.
    fn heard_peers(&self, now_ms: u64) -> impl Iterator<Item = (&Arc<str>, &KnownPeer)> {
        self.known.iter().filter(move |(id, known)| {
            (self.is_configured(id) || now_ms < known.configured_until_ms)
                && now_ms < known.heard_ms + self.ttl_ms
                && known.process != Process::Dead
        })
    }

    fn present_peers(&self, requires_users: bool, now_ms: u64) -> Vec<Present> {
        let current = self.heard_peers(now_ms).filter(|(id, _)| !self.is_succeeded(id, requires_users, now_ms));
        let present = current.map(|(id, known)| Present {
            member: Member::new(id, &known.http_addr, known.epoch)
                .after_losses(known.losses)
                .configured_as(self.host_of(id)),
            is_leaving: known.is_leaving(requires_users) || known.view.is_unlisted,
        });
        present.collect()
    }

    /// The nodes that the peers say they hear.
    ///
    /// A node that has just started may know the others only from one that is stopping. Once that has gone, its reports
    /// still hold for those that accept this node's connection. They come last, since the others' are newer.
    fn reports(&self, requires_users: bool, now_ms: u64) -> impl Iterator<Item = &HeardPeer> {
        let reports_of = |has_gone| {
            self.heard_peers(now_ms)
                .filter(move |(_, known)| !(requires_users && known.lacks_users))
                .filter(move |(_, known)| known.has_gone(requires_users) == has_gone)
                .flat_map(|(_, known)| &known.view.peers)
        };
        reports_of(false).chain(reports_of(true).filter(|peer| self.accepting().any(|id| id == peer.server_id)))
    }

    /// Adds the nodes that only other members hear.
    fn add_reported(&self, present: &mut Vec<Present>, requires_users: bool, now_ms: u64) {
        for peer in self.reports(requires_users, now_ms) {
            let id = &*peer.server_id;
            if id == self.me.server_id || present.iter().any(|other| *other.member.id == *id) {
                continue;
            }
            let known = self.known.get(id).filter(|known| known.epoch == peer.epoch);
            if known.is_some() && self.is_succeeded(id, requires_users, now_ms) {
                continue;
            }
            let member = Member::new(id, known.map_or(&peer.http_addr, |known| &known.http_addr), peer.epoch)
                .after_losses(known.map_or(0, |known| known.losses))
                .configured_as(self.host_of(id).or_else(|| peer.host.as_deref().map(Arc::from)));
            let is_leaving = peer.is_leaving || known.is_some_and(|known| known.is_leaving(requires_users));
            present.push(Present { member, is_leaving });
        }
    }

    /// Whether the process that this node knows under an id has left and gone, and a peer already hears the next one.
    fn is_succeeded(&self, id: &str, requires_users: bool, now_ms: u64) -> bool {
        let gone = self.known.get(id).filter(|known| known.has_gone(requires_users));
        let mut reported = self.reports(requires_users, now_ms);
        gone.is_some_and(|gone| reported.any(|peer| peer.server_id == id && peer.epoch != gone.epoch))
    }

    /// This node's own peers in its view. One that has left and closed its connection holds nothing any more.
    fn listing(&self, present: &[Present]) -> Vec<HeardPeer> {
        let there = present.iter().filter(|one| !one.is_leaving || self.known[&one.member.id].is_connected);
        let heard = there.map(|Present { member, is_leaving }| HeardPeer {
            server_id: member.id.to_string(),
            epoch: member.epoch,
            http_addr: member.http_addr.to_string(),
            host: member.configured_host.as_deref().map(str::to_owned),
            is_leaving: *is_leaving,
        });
        heard.collect()
    }

    fn contacts(&self, present: &[Present], requires_users: bool, now_ms: u64) -> Contacts {
        let is_present = |id: &str| id == self.me.server_id || present.iter().any(|one| *one.member.id == *id);
        // A failed dial proves little if no peer answers at all, or if an unknown one has called.
        let trusts_failures = !present.is_empty() && self.known.keys().all(|id| is_present(id));
        let has_answered =
            |peer: &ConfiguredPeer| peer.id.as_deref().map_or(peer.has_failed && trusts_failures, is_present);
        // Of two nodes that start together, such a peer names the earlier one to the later one.
        let names_all =
            |known: &KnownPeer| known.view.is_complete && known.hears(&self.me) && !known.is_leaving(requires_users);
        Contacts {
            knows_all: self.configured.iter().all(has_answered)
                || self.heard_peers(now_ms).any(|(_, known)| names_all(known)),
            present: present.len(),
            ignoring: self.accepting().filter(|id| !is_present(id)).count(),
        }
    }

    /// Updates the members and the view, and returns the members if they have changed.
    pub(crate) fn advance(&mut self, now_ms: u64) -> Option<Members> {
        let requires_users = self.has_users || self.known.values().any(|known| known.has_users);
        self.find_dead(now_ms);
        let mut present = self.present_peers(requires_users, now_ms);
        let (peers, heard) = (self.listing(&present), present.len());
        self.add_reported(&mut present, requires_users, now_ms);
        self.startup.advance(self.contacts(&present, requires_users, now_ms), now_ms);
        let (is_starting, is_unlisted) = (!self.startup.is_serving(), self.startup == Startup::Unlisted);
        let is_complete = !is_starting && present.len() == heard;
        let (leaving, staying): (Vec<_>, Vec<_>) = present.into_iter().partition(|one| one.is_leaving);
        let mut members: Vec<_> = staying.into_iter().map(|one| one.member).collect();
        let watch = self.watch(now_ms);
        let quiet = members.iter().filter(|member| !is_starting && self.is_quiet_for_all(member.epoch, &watch, now_ms));
        let mut quiet = Vec::from_iter(quiet.map(|member| Arc::clone(&member.id)));
        quiet.sort();
        self.view = View { peers, is_complete, is_unlisted, watch: Some(watch) };
        if !(self.is_leaving || (requires_users && self.me.lacks_users)) {
            members.push(Member::new(&self.me.server_id, &self.me.http_addr, self.me.epoch));
        }
        members.sort_by(|one, other| one.id.cmp(&other.id));
        let last = &self.snapshot;
        let next = Members {
            version: last.version + 1,
            members,
            me: Arc::clone(&last.me),
            is_starting,
            is_unlisted,
            leaving: leaving.into_iter().map(|one| one.member).collect(),
            requires_users,
            quiet,
            dead_epochs: self.dead_epochs(),
        };
        if next.places_like(last) && next.quiet == last.quiet {
            return None;
        }
        self.snapshot = next.clone();
        Some(next)
    }

    /// When the members may change without any event.
    pub(crate) fn next_ms(&self, now_ms: u64) -> Option<u64> {
        let ends = self.known.values().flat_map(|known| [known.heard_ms + self.ttl_ms, known.configured_until_ms]);
        let ends =
            ends.chain(self.known.values().filter_map(KnownPeer::quiet_from_ms)).chain([self.deadlines_until_ms]);
        ends.chain(self.startup.next_ms()).filter(|&at_ms| at_ms > now_ms).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::STARTING_MS;

    const TTL_MS: u64 = 4_000;
    const REMOTE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    fn me() -> Identity {
        Identity { server_id: "a".to_owned(), http_addr: "http://a".to_owned(), epoch: 1, lacks_users: false }
    }

    fn hosts(count: usize) -> Vec<Arc<str>> {
        (0..count).map(|number| format!("host-{number}").into()).collect()
    }

    fn peer(id: &str, epoch: u64) -> PeerIdentity {
        let http_addr = Some(format!("http://{id}"));
        PeerIdentity {
            server_id: id.to_owned(),
            http_addr,
            epoch: Some(epoch),
            places: true,
            lacks_users: false,
            dialled: None,
        }
    }

    /// The view of a peer that hears one node.
    fn hearing(id: &str, epoch: u64) -> View {
        let http_addr = format!("http://{id}");
        let heard = HeardPeer { server_id: id.to_owned(), epoch, http_addr, host: None, is_leaving: false };
        View { peers: vec![heard], is_complete: true, ..View::default() }
    }

    fn ids(members: &Members) -> Vec<&str> {
        members.members.iter().map(|member| &*member.id).collect()
    }

    /// A node with two peers that are both members, at 100 ms.
    fn three() -> Membership {
        let mut membership = Membership::new(me(), hosts(2), TTL_MS, 0);
        for (index, id) in ["b", "c"].into_iter().enumerate() {
            membership.listener_proved(index, &id.into());
            membership.dialer_proved(&peer(id, 7), REMOTE, 100);
        }
        let members = membership.advance(100).expect("three members");
        assert_eq!((ids(&members), members.is_starting), (vec!["a", "b", "c"], false));
        membership
    }

    #[test]
    fn a_node_without_peers_is_its_only_member_at_once() {
        let membership = Membership::new(me(), hosts(0), TTL_MS, 0);
        assert_eq!((ids(membership.snapshot()), membership.snapshot().is_starting), (vec!["a"], false));
    }

    #[test]
    fn a_node_is_starting_until_all_peers_have_answered_or_the_time_is_over() {
        let mut membership = Membership::new(me(), hosts(2), TTL_MS, 0);
        membership.listener_proved(0, &"b".into());
        membership.dialer_proved(&peer("b", 7), REMOTE, 50);
        assert!(membership.advance(50).expect("one more").is_starting);
        assert_eq!(membership.advance(STARTING_MS - 1), None);
        assert_eq!(membership.next_ms(STARTING_MS - 1), Some(STARTING_MS));
        assert!(!membership.advance(STARTING_MS).expect("over").is_starting);
    }

    #[test]
    fn a_member_that_is_known_only_from_a_stopping_peer_stays_until_neither_is_connected() {
        let mut membership = Membership::new(me(), hosts(2), TTL_MS, 0);
        membership.listener_proved(0, &"b".into());
        membership.dialer_proved(&peer("b", 7), REMOTE, 10);
        membership.set_view("b", hearing("c", 7), REMOTE);
        membership.leaves("b", 20);
        assert_eq!(ids(&membership.advance(20).expect("b leaves")), ["a", "c"]);
        membership.listener_proved(1, &"c".into());
        membership.set_connections(|peer| peer == 1, |_| false);
        membership.advance(30);
        assert_eq!(ids(membership.snapshot()), ["a", "c"], "b has gone");
        membership.set_connections(|_| false, |_| false);
        assert_eq!(ids(&membership.advance(40).expect("c has gone")), ["a"]);
    }

    #[test]
    fn a_restarted_node_is_a_member_as_soon_as_a_peer_hears_it() {
        let mut membership = Membership::new(me(), hosts(2), TTL_MS, 0);
        for (index, id) in ["b", "c"].into_iter().enumerate() {
            membership.listener_proved(index, &id.into());
            membership.dialer_proved(&peer(id, 7), REMOTE, 10);
        }
        membership.leaves("c", 20);
        membership.set_connections(|peer| peer == 0, |id| &**id == "b");
        membership.advance(20);
        assert!(membership.view().is_complete);
        membership.set_view("b", hearing("c", 8), REMOTE);
        assert_eq!(ids(&membership.advance(30).expect("c is back")), ["a", "b", "c"]);
        assert!(!membership.view().is_complete);
        membership.dialer_proved(&peer("c", 8), REMOTE, 40);
        membership.advance(40);
        assert!(membership.view().is_complete);
    }

    #[test]
    fn the_report_of_a_peer_that_has_gone_does_not_hide_that_of_a_live_one() {
        let mut membership = Membership::new(me(), hosts(3), TTL_MS, 0);
        for (index, (id, reported_epoch)) in [("b", 7), ("c", 8)].into_iter().enumerate() {
            membership.listener_proved(index, &id.into());
            membership.dialer_proved(&peer(id, 7), REMOTE, 10);
            membership.set_view(id, hearing("d", reported_epoch), REMOTE);
        }
        membership.listener_proved(2, &"d".into());
        membership.leaves("b", 20);
        membership.set_connections(|peer| peer > 0, |id| &**id == "c");
        let members = membership.advance(20).expect("b has gone");
        assert_eq!((ids(&members), members.members[2].epoch), (vec!["a", "c", "d"], 8));
    }

    #[test]
    fn both_directions_have_to_be_proved() {
        let mut membership = Membership::new(me(), hosts(1), TTL_MS, 0);
        membership.dialer_proved(&peer("b", 7), REMOTE, 10);
        membership.advance(STARTING_MS);
        assert_eq!(ids(membership.snapshot()), ["a"], "no configured peer has that id");
        membership.listener_proved(0, &"b".into());
        assert_eq!(ids(&membership.advance(STARTING_MS).expect("a change")), ["a", "b"]);
        let mut other = Membership::new(me(), hosts(1), TTL_MS, 0);
        other.listener_proved(0, &"b".into());
        let elsewhere = PeerIdentity { places: false, ..peer("b", 7) };
        other.dialer_proved(&elsewhere, REMOTE, 10);
        other.advance(STARTING_MS);
        assert_eq!(ids(other.snapshot()), ["a"], "it places partitions in another way");
    }

    #[test]
    fn a_peer_that_is_silent_for_too_long_is_no_member_until_it_is_heard() {
        let mut membership = three();
        membership.heard("b", 3_000);
        assert_eq!(membership.advance(4_099), None);
        assert_eq!(ids(&membership.advance(4_100).expect("c is out")), ["a", "b"]);
        membership.heard("c", 5_000);
        assert_eq!(ids(&membership.advance(5_000).expect("c is back")), ["a", "b", "c"]);
    }

    #[test]
    fn beside_an_older_node_only_the_ttl_decides() {
        let mut membership = three();
        membership.dialer_proved(&peer("c", 8), REMOTE, 100);
        membership.note_deadlines(200);
        membership.set_connections(|peer| peer == 0, |id| &**id == "b");
        membership.set_refuses(1, true);
        membership.advance(200);
        let (epoch, _) = membership.take_probe().expect("c's HTTP port");
        membership.probed(epoch, true);
        membership.set_view("b", View::default(), REMOTE);
        assert_eq!((membership.advance(3_000), membership.heartbeat_ms(1_000)), (None, 1_000));
        let watch = Some(queen_wire::mesh::Watch { refusing: vec![epoch], ..Default::default() });
        membership.set_view("b", View { watch, ..View::default() }, REMOTE);
        assert_eq!(ids(&membership.advance(3_000).expect("b agrees")), ["a", "b"]);
    }

    #[test]
    fn a_peer_that_leaves_is_left_out_for_a_while_or_until_its_next_incarnation() {
        let mut membership = three();
        membership.leaves("b", 200);
        let members = membership.advance(200).expect("b leaves");
        assert_eq!(ids(&members), ["a", "c"]);
        assert!(members.is_there("b") && !members.is_there("d"), "it may still hold partitions");
        membership.dialer_proved(&peer("b", 7), REMOTE, 300);
        membership.heard("c", 300);
        assert_eq!(membership.advance(300), None, "the same incarnation again");
        membership.dialer_proved(&peer("b", 8), REMOTE, 400);
        assert_eq!(ids(&membership.advance(400).expect("b is back")), ["a", "b", "c"]);
        membership.leaves("c", 500);
        membership.advance(500);
        membership.heard("c", 500 + LEAVING_MS);
        membership.heard("b", 500 + LEAVING_MS);
        assert_eq!(ids(&membership.advance(500 + LEAVING_MS).expect("c is back")), ["a", "b", "c"]);
    }

    #[test]
    fn a_peer_that_has_left_stays_out_however_long_silent_members_are_kept() {
        let mut membership = Membership { ttl_ms: 10 * LEAVING_MS, ..three() };
        membership.leaves("b", 200);
        membership.advance(200);
        assert_eq!(membership.advance(200 + 2 * LEAVING_MS), None);
    }

    #[test]
    fn only_a_peer_that_declares_that_it_lacks_users_is_left_out_while_any_node_has_some() {
        let mut membership = three();
        membership.dialer_proved(&PeerIdentity { lacks_users: true, ..peer("c", 7) }, REMOTE, 100);
        assert_eq!(membership.advance(100), None);
        for id in ["a", "b"] {
            membership.set_has_users(id, true);
            assert_eq!(ids(&membership.advance(100).expect("c is out")), ["a", "b"]);
            membership.set_has_users(id, false);
            assert_eq!(ids(&membership.advance(100).expect("c is back")), ["a", "b", "c"]);
        }
    }

    #[test]
    fn a_node_that_leaves_owns_nothing_itself() {
        let mut membership = three();
        membership.leave();
        assert_eq!(ids(&membership.advance(100).expect("a leaves")), ["b", "c"]);
    }

    #[test]
    fn an_unspecified_address_is_replaced_by_that_of_the_connection() {
        let far: IpAddr = "2001:db8::7".parse().expect("an address");
        for (announced, remote, expected) in [
            ("http://0.0.0.0:6632", REMOTE, Some("http://127.0.0.1:6632")),
            ("https://[::]:1", far, Some("https://[2001:db8::7]:1")),
            ("http://0.0.0.0:6632", "::ffff:10.0.0.1".parse().expect("an address"), Some("http://10.0.0.1:6632")),
            ("http://queen-1.internal:6632", REMOTE, Some("http://queen-1.internal:6632")),
            ("http://10.0.0.9:6632", REMOTE, Some("http://10.0.0.9:6632")),
            ("ftp://10.0.0.9:6632", REMOTE, None),
            ("10.0.0.9:6632", REMOTE, None),
            ("http://", REMOTE, None),
            ("http://a b", REMOTE, None),
            ("http://a/path", REMOTE, None),
        ] {
            assert_eq!(reachable(announced, remote).as_deref(), expected, "{announced}");
        }
    }
}
