//! The connection that this node dials to one peer, and the frames that wait for it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use queen_wire::mesh::{
    Dialer, FrameError, Framing, HandshakeError, Identity, Message, Next, Nonce, PeerIdentity, Proven, Seal, Secret,
    append_frame,
};

use crate::node::{Connection, HANDSHAKE_MS, LABEL};
use crate::peers::Peer;
use crate::stats::{FrameKind, PeerStats};

/// The maximum number of frames that wait for a peer. Beyond that, frames are dropped and counted. Every frame is only
/// a hint, and a peer that is slow or down must not slow anything else.
pub const QUEUE_FRAMES_MAX: usize = 1_024;

/// The maximum number of bytes in those frames. The frame of a large push is large.
pub const QUEUE_BYTES_MAX: usize = 16 << 20;

/// The shortest and the longest pause before a peer is dialled again. If packets are lost, a dial sends its last one
/// after 3 s and ends after 5 s. With the longest pause plus a quarter, a peer is found within 6 s once packets pass
/// again.
pub const BACKOFF_MIN_MS: u64 = 250;
/// See [`BACKOFF_MIN_MS`].
pub const BACKOFF_MAX_MS: u64 = 3_000;

/// A connection with the old handshake counts as good once it has lasted this long.
const STABLE_MS: u64 = 10_000;

/// A connection that has lasted this long is dialled again without a pause, which shows whether its peer has died.
const SETTLED_MS: u64 = BACKOFF_MIN_MS;

/// The pause before a peer that has this node's own id is dialled again. Usually it is this node itself.
const SELF_CONNECTION_PAUSE_MS: u64 = 60_000;

/// The state of the connection.
enum Link {
    /// To be dialled at this time.
    Down { at_ms: u64 },
    /// The caller dials.
    Dialling,
    /// HELLO is sent. The listener has to authenticate before `until_ms`.
    Proving { connection: Connection, dialer: Dialer, framing: Framing, input: Vec<u8>, until_ms: u64 },
    /// The handshake has failed, and the connection is to be closed.
    Failed { connection: Connection },
    /// Frames may be sent.
    Up { connection: Connection, seal: Option<Seal>, with_previous_secret: bool, heartbeat_ms: u64, since_ms: u64 },
}

/// One configured peer.
pub(crate) struct Outbound {
    pub(crate) peer: Peer,
    link: Link,
    backoff_ms: u64,
    /// The next dial uses the old handshake, because the last one got no challenge.
    legacy_handshake: bool,
    /// The last connection ended because the peer has this node's own id.
    is_own: bool,
    /// The nonce of the last HELLO.
    nonce: Nonce,
    /// Encoded frames of the handshake.
    handshake: Vec<u8>,
    /// Messages that are sent before all others and never dropped: at most one of each kind.
    urgent: Vec<Message>,
    queue: VecDeque<QueuedFrame>,
    queued_bytes: usize,
    server_id: Option<Arc<str>>,
    sent: BTreeMap<FrameKind, u64>,
    dropped: u64,
}

/// A frame that waits, shared by all peers that it is for, and the memory that it holds.
#[derive(Clone)]
pub(crate) struct QueuedFrame {
    message: Arc<Message>,
    bytes: usize,
}

impl QueuedFrame {
    pub(crate) fn new(message: Message) -> Self {
        let bytes = message.held_bytes();
        Self { message: Arc::new(message), bytes }
    }
}

/// How far the handshake is after bytes from the listener.
pub(crate) enum HandshakeProgress {
    /// More bytes are needed.
    Pending,
    /// The listener has authenticated.
    Proven(PeerIdentity),
}

/// Why a connection is closed.
pub(crate) enum Fault {
    Handshake(HandshakeError),
    Frame(FrameError),
}

impl Outbound {
    pub(crate) fn new(peer: Peer, now_ms: u64) -> Self {
        Self {
            peer,
            link: Link::Down { at_ms: now_ms },
            backoff_ms: BACKOFF_MIN_MS,
            legacy_handshake: false,
            is_own: false,
            nonce: Nonce::default(),
            handshake: Vec::new(),
            urgent: Vec::new(),
            queue: VecDeque::new(),
            queued_bytes: 0,
            server_id: None,
            sent: BTreeMap::new(),
            dropped: 0,
        }
    }

    /// Whether the peer is to be dialled now. If so, it counts as being dialled.
    pub(crate) fn is_due(&mut self, now_ms: u64) -> bool {
        let due = matches!(self.link, Link::Down { at_ms } if at_ms <= now_ms);
        if due {
            self.link = Link::Dialling;
        }
        due
    }

    /// The connection is made: sends HELLO. With a secret, the listener has to authenticate first.
    pub(crate) fn dialled(
        &mut self,
        connection: Connection,
        secret: Option<&Secret>,
        me: &Identity,
        nonce: &Nonce,
        heartbeat_ms: u64,
        now_ms: u64,
    ) {
        self.handshake.clear();
        self.nonce = *nonce;
        let hello = match secret {
            Some(secret) if !self.legacy_handshake => {
                let (dialer, hello) = Dialer::new(secret.clone(), LABEL, me, &self.peer.to_string(), nonce);
                let until_ms = now_ms + HANDSHAKE_MS;
                let framing = Framing::unauthenticated();
                self.link = Link::Proving { connection, dialer, framing, input: Vec::new(), until_ms };
                hello
            }
            _ => {
                self.up(connection, None, false, heartbeat_ms, now_ms);
                Dialer::legacy_handshake(secret, &me.server_id, nonce)
            }
        };
        append_frame(&mut self.handshake, hello.0, &hello.1, None);
    }

    fn up(
        &mut self,
        connection: Connection,
        seal: Option<Seal>,
        with_previous_secret: bool,
        heartbeat_ms: u64,
        now_ms: u64,
    ) {
        let heartbeat_ms = now_ms + heartbeat_ms;
        self.link = Link::Up { connection, seal, with_previous_secret, heartbeat_ms, since_ms: now_ms };
    }

    /// The nonce of the last HELLO.
    pub(crate) fn nonce(&self) -> &Nonce {
        &self.nonce
    }

    /// Takes in bytes from the listener. It sends its proof, and nothing after that.
    pub(crate) fn received(
        &mut self,
        bytes: &[u8],
        heartbeat_ms: u64,
        now_ms: u64,
    ) -> Result<HandshakeProgress, Fault> {
        let Link::Proving { framing, input, .. } = &mut self.link else {
            // The other direction has a connection of its own, so bytes on this one are ignored.
            return Ok(HandshakeProgress::Pending);
        };
        input.extend_from_slice(bytes);
        let (tag, payload) = match framing.next(input).map_err(Fault::Frame)? {
            Next::NeedMore { .. } => return Ok(HandshakeProgress::Pending),
            Next::Frame { tag, payload, .. } => (tag, payload.to_vec()),
        };
        let Link::Proving { connection, dialer, .. } = std::mem::replace(&mut self.link, Link::Dialling) else {
            unreachable!("just seen");
        };
        self.link = Link::Failed { connection };
        let step = dialer.step(tag, &payload).map_err(Fault::Handshake)?;
        append_frame(&mut self.handshake, step.send.0, &step.send.1, None);
        let id: Arc<str> = step.proven.peer.server_id.as_str().into();
        self.server_id = Some(id);
        let Proven { peer, seals, with_previous_secret } = step.proven;
        self.up(connection, seals.map(|seals| seals.forward), with_previous_secret, heartbeat_ms, now_ms);
        self.backoff_ms = BACKOFF_MIN_MS;
        Ok(HandshakeProgress::Proven(peer))
    }

    /// The connection has ended, or was never made. `legacy` is whether the old handshake may be tried; `jitter` is any
    /// number.
    pub(crate) fn ended(&mut self, is_own: bool, legacy: bool, jitter: u64, now_ms: u64) {
        // A listener that closed or stayed silent instead of sending a challenge may be a queen-engine. One that has
        // authenticated before is not: an attacker may keep it busy to make it look like one.
        // If all of a peer's slots for unfinished handshakes are taken when it is first dialled, it is mistaken for
        // one, and is no member until that connection ends.
        let unchallenged = matches!(self.link, Link::Proving { .. }) && self.server_id.is_none();
        self.legacy_handshake = legacy && unchallenged && !self.legacy_handshake;
        // The old handshake has no answer. Only a connection that lasts shows that it went well.
        if matches!(self.link, Link::Up { since_ms, .. } if since_ms + STABLE_MS <= now_ms) {
            self.backoff_ms = BACKOFF_MIN_MS;
        }
        let pause_ms = if is_own {
            SELF_CONNECTION_PAUSE_MS
        } else {
            let pause_ms = self.backoff_ms;
            self.backoff_ms = (self.backoff_ms * 2).min(BACKOFF_MAX_MS);
            // Three quarters to five quarters of the pause, so that brokers that start together do not dial together
            // for ever.
            pause_ms * 3 / 4 + jitter % (pause_ms / 2 + 1)
        };
        self.link = Link::Down { at_ms: now_ms + pause_ms };
        self.is_own = is_own;
        self.handshake.clear();
        self.urgent.clear();
        // The waiting frames will be outdated: a peer that comes back checks the current state itself.
        self.dropped += self.queue.len() as u64;
        self.queue.clear();
        self.queued_bytes = 0;
    }

    /// The other end has closed the connection.
    pub(crate) fn closed(&mut self, legacy: bool, jitter: u64, now_ms: u64) {
        let was_settled = self.up_since().is_some_and(|(_, since_ms)| since_ms + SETTLED_MS <= now_ms);
        self.ended(false, legacy, jitter, now_ms);
        if was_settled {
            self.link = Link::Down { at_ms: now_ms };
        }
    }

    /// A peer with this id has dialled this node. If it is, or may be, the one at this address, it is dialled without a
    /// pause.
    pub(crate) fn dialled_by(&mut self, id: &Arc<str>, now_ms: u64) {
        if let Link::Down { at_ms } = &mut self.link
            && self.server_id.as_ref().is_none_or(|known| known == id)
        {
            *at_ms = now_ms.min(*at_ms);
        }
    }

    /// Gives up the connection, if there is one, and has the peer dialled without a pause.
    pub(crate) fn dial_anew(&mut self, now_ms: u64) {
        if !self.is_dialling() {
            self.backoff_ms = BACKOFF_MIN_MS;
            self.ended(false, false, 0, now_ms);
            self.link = Link::Down { at_ms: now_ms };
        }
    }

    /// Whether the caller is dialling the peer.
    pub(crate) fn is_dialling(&self) -> bool {
        matches!(self.link, Link::Dialling)
    }

    /// The id that its listener has authenticated with, and since when frames can be sent to it.
    pub(crate) fn up_since(&self) -> Option<(&Arc<str>, u64)> {
        match (&self.server_id, &self.link) {
            (Some(id), Link::Up { since_ms, .. }) => Some((id, *since_ms)),
            _ => None,
        }
    }

    /// Whether the listener has not authenticated in time.
    pub(crate) fn is_late(&self, now_ms: u64) -> bool {
        matches!(self.link, Link::Proving { until_ms, .. } if until_ms <= now_ms)
    }

    /// The connection, if there is one.
    pub(crate) fn connection(&self) -> Option<Connection> {
        match self.link {
            Link::Proving { connection, .. } | Link::Failed { connection } | Link::Up { connection, .. } => {
                Some(connection)
            }
            Link::Down { .. } | Link::Dialling => None,
        }
    }

    /// Queues a frame. Drops it if there is no room or no connection.
    pub(crate) fn send(&mut self, queued: &QueuedFrame) {
        let has_room = self.queue.len() < QUEUE_FRAMES_MAX && self.queued_bytes + queued.bytes <= QUEUE_BYTES_MAX;
        if self.is_up() && has_room {
            self.queued_bytes += queued.bytes;
            self.queue.push_back(queued.clone());
        } else if self.is_up() || !self.is_own {
            self.dropped += 1;
        }
    }

    /// Sends a message before all frames that wait, in place of an earlier one of its kind.
    pub(crate) fn send_urgent(&mut self, message: Message) {
        if matches!(self.link, Link::Up { .. }) {
            self.urgent.retain(|other| std::mem::discriminant(other) != std::mem::discriminant(&message));
            self.urgent.push(message);
        }
    }

    /// The next bytes to send: whole frames, about 64 KiB at most unless a single frame is larger.
    pub(crate) fn take_output(&mut self, heartbeat_every_ms: u64, now_ms: u64) -> Option<Vec<u8>> {
        let mut out = std::mem::take(&mut self.handshake);
        if let Link::Up { seal, heartbeat_ms, .. } = &mut self.link {
            let mut put = |message: &Message, out: &mut Vec<u8>| {
                let (tag, payload) = message.render();
                append_frame(out, tag, &payload, seal.as_mut());
                *self.sent.entry(FrameKind::of(message)).or_default() += 1;
                // Any frame counts as a heartbeat.
                *heartbeat_ms = now_ms + heartbeat_every_ms;
            };
            for message in std::mem::take(&mut self.urgent) {
                put(&message, &mut out);
            }
            while out.len() < queen_coop::STEP_BYTES
                && let Some(queued) = self.queue.pop_front()
            {
                self.queued_bytes -= queued.bytes;
                put(&queued.message, &mut out);
            }
            if out.is_empty() && *heartbeat_ms <= now_ms {
                let (tag, payload) = Message::Heartbeat.render();
                append_frame(&mut out, tag, &payload, seal.as_mut());
                *self.sent.entry(FrameKind::Heartbeat).or_default() += 1;
                *heartbeat_ms = now_ms + heartbeat_every_ms;
            }
        }
        (!out.is_empty()).then_some(out)
    }

    /// When something is due here. An overdue heartbeat waits for room in the socket, not for a time.
    pub(crate) fn next_ms(&self, now_ms: u64) -> Option<u64> {
        match self.link {
            Link::Down { at_ms } => Some(at_ms),
            Link::Dialling | Link::Failed { .. } => None,
            Link::Proving { until_ms, .. } => Some(until_ms),
            Link::Up { heartbeat_ms, .. } => Some(heartbeat_ms).filter(|&at_ms| at_ms > now_ms),
        }
    }

    /// Whether all urgent messages have been sent.
    pub(crate) fn has_sent_urgent(&self) -> bool {
        self.urgent.is_empty()
    }

    /// Whether frames can be sent now.
    pub(crate) fn is_up(&self) -> bool {
        matches!(self.link, Link::Up { .. })
    }

    /// Whether the peer has only the previous secret.
    pub(crate) fn is_by_previous(&self) -> bool {
        matches!(self.link, Link::Up { with_previous_secret: true, .. })
    }

    pub(crate) fn stats(&self) -> PeerStats {
        PeerStats {
            server_id: self.server_id.clone(),
            connected: self.is_up(),
            sent: self.sent.clone(),
            dropped: self.dropped,
            queued_frames: self.queue.len(),
            queued_bytes: self.queued_bytes,
        }
    }
}
