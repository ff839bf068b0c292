//! The handshake at the start of a connection, in which the two ends authenticate each other.
//!
//! ```text
//! dialer                                             listener
//!   HELLO {id, nonce, challenge, dialled, …}  ──────▶
//!         ◀────── CHALLENGE {id, nonce, mac: HMAC(secret, "listener" ‖ T)}
//!   PROOF {mac: HMAC(secret, "dialer" ‖ T)}   ──────▶
//!   frames with MACs under HMAC(secret, "key" ‖ T) ─▶
//!         ◀─ frames with MACs under HMAC(secret, "key-back" ‖ T)
//! ```
//!
//! T is SHA-256 over a label, HELLO's payload as it was sent, and the id and the nonce of CHALLENGE, each with its u32
//! length before it. Each end contributes a nonce, so neither half can be replayed to another peer, and nothing in
//! HELLO can be changed. The handshake authenticates; it does not encrypt. The label distinguishes the kinds of
//! connections: a mesh connection carries frames from the dialer only, a [peer link](crate::peer) in both directions.
//! Each direction has its own key, so a frame cannot be reflected to its sender.
//!
//! While the secret is being replaced, a listener that knows two secrets sends a proof for each. The dialer uses the
//! secret that it knows, and the current one if both ends know both. Dialers of older versions read only `mac`. For
//! them the listener alternates the order of the proofs, see [`Secret`], so they connect at the second attempt at the
//! latest.
//!
//! queen-engine uses the **legacy handshake**: HELLO `{server_id, nonce, mac: HMAC(secret, nonce)}` and nothing else.
//! It can be replayed. It is used where it is allowed, and where there is no secret; then nothing is verified.

use hmac::{Hmac, KeyInit, Mac};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::{
    frame::MAC_BYTES,
    secret::{Key, Secret},
};

/// The types of the handshake's frames.
const HELLO: u8 = 4;
const CHALLENGE: u8 = 6;
const PROOF: u8 = 7;

/// The `placement` in HELLO of a peer that assigns owners to partitions in the same way as this broker.
pub const PLACEMENT: &str = "queen-tpc/1";

/// A random number of 16 bytes, as hexadecimal text on the wire.
pub type Nonce = [u8; 16];

/// The longest server id, in bytes.
pub const SERVER_ID_BYTES_MAX: usize = 128;

/// Whether `text` is a valid server id: printable ASCII without spaces, quotes and backslashes, so that it needs no
/// escapes wherever it is shown.
#[must_use]
pub fn is_server_id(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_graphic() && !matches!(byte, b'"' | b'\'' | b'\\');
    (1..=SERVER_ID_BYTES_MAX).contains(&text.len()) && text.bytes().all(is_allowed)
}

/// This broker's identity, which it sends to its peers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Stays the same over restarts, and is unique in the cluster.
    pub server_id: String,
    /// The base address at which peers reach its HTTP port.
    pub http_addr: String,
    /// The node's incarnation.
    pub epoch: u64,
    /// Whether it runs without `QUEEN_USERS`, and so enforces no rules.
    pub lacks_users: bool,
}

/// The identity that a peer has sent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerIdentity {
    /// Its id.
    pub server_id: String,
    /// The base address of its HTTP port, if it has sent one.
    pub http_addr: Option<String>,
    /// Its incarnation, if it has sent one.
    pub epoch: Option<u64>,
    /// Whether it assigns owners to partitions in the same way as this broker.
    pub places: bool,
    /// Whether it has declared that it runs without `QUEEN_USERS`. Older releases never do.
    pub lacks_users: bool,
    /// The address that it has dialled, if it is the dialer and has sent that.
    pub dialled: Option<String>,
}

/// The result of a successful handshake.
#[derive(Debug)]
pub struct Proven {
    /// The peer.
    pub peer: PeerIdentity,
    /// The seals for the frames. `None` if the peer is not authenticated: it used the legacy handshake, or there is no
    /// secret.
    pub seals: Option<Seals>,
    /// Whether the peer knows only the previous secret, which must be kept until it has the new one.
    pub with_previous_secret: bool,
}

/// The seals of a connection: one for each direction, with the same keys at both ends.
#[derive(Debug)]
pub struct Seals {
    /// For the frames from the dialer to the listener.
    pub forward: Seal,
    /// For the frames from the listener to the dialer.
    pub back: Seal,
}

/// Why a handshake failed. The connection is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum HandshakeError {
    /// A frame arrived that the handshake does not have at this point.
    #[error("an unexpected frame in the handshake")]
    Unexpected,
    /// The frame's payload is invalid.
    #[error("a malformed frame in the handshake")]
    Malformed,
    /// The MAC does not match the secret and this handshake.
    #[error("a wrong MAC: the peer has another secret, or the handshake is a replay")]
    Mac,
    /// The legacy handshake, where it is not allowed.
    #[error("the legacy handshake, which QUEEN_MESH_LEGACY_HELLO does not allow")]
    Legacy,
    /// The peer has this broker's own id.
    #[error("the peer has the same server id as this broker")]
    SameId,
}

impl HandshakeError {
    /// The `reason` label under which the error is counted.
    #[must_use]
    pub fn reason(self) -> &'static str {
        match self {
            Self::Unexpected => "unexpected",
            Self::Malformed => "malformed",
            Self::Mac => "mac",
            Self::Legacy => "legacy",
            Self::SameId => "same_id",
        }
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Hello {
    server_id: String,
    nonce: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    mac: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    challenge: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    placement: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    dialled: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    http_addr: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    eph_epoch: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    lacks_users: bool,
}

impl Hello {
    fn parse(payload: &[u8]) -> Result<Self, HandshakeError> {
        let hello: Self = serde_json::from_slice(payload).map_err(|_| HandshakeError::Malformed)?;
        let is_valid = is_server_id(&hello.server_id) && !hello.nonce.is_empty();
        if is_valid { Ok(hello) } else { Err(HandshakeError::Malformed) }
    }

    fn peer(self) -> PeerIdentity {
        PeerIdentity {
            server_id: self.server_id,
            http_addr: self.http_addr,
            epoch: self.eph_epoch.and_then(|epoch| u64::from_str_radix(&epoch, 16).ok()),
            places: self.placement.as_deref() == Some(PLACEMENT),
            lacks_users: self.lacks_users,
            dialled: self.dialled,
        }
    }
}

#[derive(Serialize, Deserialize)]
struct Challenge {
    server_id: String,
    nonce: String,
    mac: String,
    /// The proof for the listener's other secret, while it knows two.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    other_mac: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct Proof {
    mac: String,
}

/// T: what each end computes its MACs over.
struct Transcript([u8; 32]);

impl Transcript {
    fn new(label: &str, hello: &[u8], server_id: &str, nonce: &str) -> Self {
        let mut hash = Sha256::new();
        for part in [label.as_bytes(), hello, server_id.as_bytes(), nonce.as_bytes()] {
            hash.update(u32::try_from(part.len()).expect("a frame is smaller").to_be_bytes());
            hash.update(part);
        }
        Self(hash.finalize().into())
    }

    fn mac(&self, key: Key<'_>, role: &str) -> Hmac<Sha256> {
        keyed(key.bytes, &[role.as_bytes(), &self.0])
    }

    fn seals(&self, key: Key<'_>) -> Seals {
        let seal = |role| Seal::new(self.mac(key, role).finalize().into_bytes().into());
        Seals { forward: seal("key"), back: seal("key-back") }
    }
}

fn keyed(key: &[u8], parts: &[&[u8]]) -> Hmac<Sha256> {
    let mut mac = Hmac::new_from_slice(key).expect("a key of any length will do");
    for part in parts {
        mac.update(part);
    }
    mac
}

/// Whether `text` is this MAC in hexadecimal. The comparison takes constant time.
fn is_mac(mac: Hmac<Sha256>, text: &str) -> bool {
    parse_hex(text).is_some_and(|bytes| mac.verify_slice(&bytes).is_ok())
}

/// The MAC in hexadecimal.
fn hex_mac(mac: Hmac<Sha256>) -> String {
    hex(&mac.finalize().into_bytes())
}

fn hex(bytes: &[u8]) -> String {
    let digit = |nibble: u8| char::from_digit(u32::from(nibble), 16).expect("a digit");
    bytes.iter().flat_map(|byte| [digit(byte >> 4), digit(byte & 15)]).collect()
}

fn parse_hex(text: &str) -> Option<Vec<u8>> {
    let digits: Option<Vec<u8>> = text.chars().map(|digit| digit.to_digit(16).map(|digit| digit as u8)).collect();
    let digits = digits.filter(|digits| digits.len() % 2 == 0)?;
    Some(digits.chunks(2).map(|pair| pair[0] << 4 | pair[1]).collect())
}

/// Makes and checks the MACs for one direction of a connection. Each MAC covers the number of its frame, so no frame
/// can be left out, repeated or moved.
#[derive(Clone)]
pub struct Seal {
    key: [u8; 32],
    frames: u64,
}

impl std::fmt::Debug for Seal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Seal").field("frames", &self.frames).finish_non_exhaustive()
    }
}

impl Seal {
    pub(super) fn new(key: [u8; 32]) -> Self {
        Self { key, frames: 0 }
    }

    fn next(&mut self, length: u32, tag: u8, payload: &[u8]) -> Hmac<Sha256> {
        let count = self.frames.to_be_bytes();
        self.frames += 1;
        queen_coop::spend_hashed(payload.len());
        keyed(&self.key, &[&count, &length.to_be_bytes(), &[tag], payload])
    }

    pub(super) fn sign(&mut self, length: u32, tag: u8, payload: &[u8]) -> [u8; MAC_BYTES] {
        let mac = self.next(length, tag, payload).finalize().into_bytes();
        *mac.first_chunk().expect("SHA-256 is longer")
    }

    pub(super) fn verifies(&mut self, length: u32, tag: u8, payload: &[u8], mac: &[u8]) -> bool {
        mac.len() == MAC_BYTES && self.next(length, tag, payload).verify_truncated_left(mac).is_ok()
    }
}

/// The dialer's end of the handshake.
#[derive(Debug)]
pub struct Dialer {
    secret: Secret,
    label: &'static str,
    own_id: String,
    hello: Vec<u8>,
}

/// The dialer's reaction to CHALLENGE. The listener is authenticated, and one frame is left to send.
#[derive(Debug)]
pub struct DialerStep {
    /// The frame to send.
    pub send: (u8, Vec<u8>),
    /// The listener.
    pub proven: Proven,
}

impl Dialer {
    /// Begins a handshake. Returns the dialer and the first frame to send. `dialled` is the configured `host:port`.
    /// `label` is the kind of connection, such as `queen-mesh/1`.
    #[must_use]
    pub fn new(
        secret: Secret,
        label: &'static str,
        me: &Identity,
        dialled: &str,
        nonce: &Nonce,
    ) -> (Self, (u8, Vec<u8>)) {
        let hello = Hello {
            server_id: me.server_id.clone(),
            nonce: hex(nonce),
            mac: None,
            challenge: true,
            placement: Some(PLACEMENT.to_owned()),
            dialled: Some(dialled.to_owned()),
            http_addr: Some(me.http_addr.clone()),
            eph_epoch: Some(format!("{:x}", me.epoch)),
            lacks_users: me.lacks_users,
        };
        let hello = serde_json::to_vec(&hello).expect("texts");
        let dialer = Self { secret, label, own_id: me.server_id.clone(), hello: hello.clone() };
        (dialer, (HELLO, hello))
    }

    /// HELLO of the legacy handshake. Other frames follow it at once, and the listener is not authenticated. Without a
    /// secret, the MAC is made with an empty one.
    #[must_use]
    pub fn legacy_handshake(secret: Option<&Secret>, server_id: &str, nonce: &Nonce) -> (u8, Vec<u8>) {
        let nonce = hex(nonce);
        let mac = keyed(secret.map_or(&[], |secret| secret.current().bytes), &[nonce.as_bytes()]);
        let hello = Hello { server_id: server_id.to_owned(), mac: Some(hex_mac(mac)), nonce, ..Hello::default() };
        (HELLO, serde_json::to_vec(&hello).expect("texts"))
    }

    /// Handles the listener's first frame.
    ///
    /// # Errors
    /// See [`HandshakeError`].
    pub fn step(self, tag: u8, payload: &[u8]) -> Result<DialerStep, HandshakeError> {
        if tag != CHALLENGE {
            return Err(HandshakeError::Unexpected);
        }
        let challenge: Challenge = serde_json::from_slice(payload).map_err(|_| HandshakeError::Malformed)?;
        let transcript = Transcript::new(self.label, &self.hello, &challenge.server_id, &challenge.nonce);
        let proofs = [Some(&challenge.mac), challenge.other_mac.as_ref()];
        let is_proved = |key: &Key<'_>| {
            let mac = transcript.mac(*key, "listener");
            proofs.into_iter().flatten().any(|proof| is_mac(mac.clone(), proof))
        };
        let key = self.secret.keys().find(is_proved).ok_or(HandshakeError::Mac)?;
        if challenge.server_id == self.own_id {
            return Err(HandshakeError::SameId);
        }
        if !is_server_id(&challenge.server_id) {
            return Err(HandshakeError::Malformed);
        }
        let proof = Proof { mac: hex_mac(transcript.mac(key, "dialer")) };
        let peer = PeerIdentity { server_id: challenge.server_id, ..PeerIdentity::default() };
        Ok(DialerStep {
            send: (PROOF, serde_json::to_vec(&proof).expect("a text")),
            proven: Proven { peer, seals: Some(transcript.seals(key)), with_previous_secret: key.is_previous },
        })
    }
}

/// The listener's end of the handshake.
#[derive(Debug)]
pub struct Listener {
    secret: Option<Secret>,
    label: &'static str,
    own_id: String,
    /// Whether the legacy handshake is allowed.
    legacy: bool,
    nonce: Nonce,
    /// The nonce in HELLO, as it was sent.
    dialer_nonce: Option<String>,
    /// The dialer, once CHALLENGE was sent to it.
    challenged: Option<(PeerIdentity, Transcript)>,
}

impl std::fmt::Debug for Transcript {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Transcript")
    }
}

/// What a listener does next.
#[derive(Debug)]
pub enum ListenerStep {
    /// Send this frame, and wait for the next.
    Send((u8, Vec<u8>)),
    /// The handshake is complete: messages follow.
    Proven(Proven),
}

impl Listener {
    /// A listener that waits for HELLO. Without a secret it accepts every HELLO and authenticates no peer.
    #[must_use]
    pub fn new(secret: Option<Secret>, label: &'static str, server_id: &str, legacy: bool, nonce: Nonce) -> Self {
        Self { secret, label, own_id: server_id.to_owned(), legacy, nonce, dialer_nonce: None, challenged: None }
    }

    /// Handles the dialer's next frame.
    ///
    /// # Errors
    /// See [`HandshakeError`]. Nothing more may be read from the connection.
    pub fn step(&mut self, tag: u8, payload: &[u8]) -> Result<ListenerStep, HandshakeError> {
        match (tag, self.challenged.take()) {
            (HELLO, None) => self.hello(payload),
            (PROOF, Some((peer, transcript))) => self.proof(payload, peer, &transcript),
            _ => Err(HandshakeError::Unexpected),
        }
    }

    /// Whether the dialer's HELLO has this nonce. If so, the dialer is the one that created the nonce, because no one
    /// else has seen it before.
    #[must_use]
    pub fn has_nonce(&self, nonce: &Nonce) -> bool {
        self.dialer_nonce.as_ref().is_some_and(|sent| *sent == hex(nonce))
    }

    fn hello(&mut self, payload: &[u8]) -> Result<ListenerStep, HandshakeError> {
        let hello = Hello::parse(payload)?;
        self.dialer_nonce = Some(hello.nonce.clone());
        let Some(secret) = &self.secret else {
            // Nothing is verified, so the peer cannot become an owner of partitions.
            return self.reject_own_id(hello.peer()).map(|peer| without_seals(peer, false));
        };
        if !hello.challenge {
            if !self.legacy {
                return Err(HandshakeError::Legacy);
            }
            let is_known = |key: &Key<'_>| {
                let mac = keyed(key.bytes, &[hello.nonce.as_bytes()]);
                hello.mac.as_deref().is_some_and(|text| is_mac(mac, text))
            };
            let key = secret.keys().find(is_known).ok_or(HandshakeError::Mac)?;
            return self.reject_own_id(hello.peer()).map(|peer| without_seals(peer, key.is_previous));
        }
        let nonce = hex(&self.nonce);
        let transcript = Transcript::new(self.label, payload, &self.own_id, &nonce);
        let (first, other) = secret.keys_for(&hello.server_id);
        let proof = |key| hex_mac(transcript.mac(key, "listener"));
        let challenge =
            Challenge { server_id: self.own_id.clone(), nonce, mac: proof(first), other_mac: other.map(proof) };
        self.challenged = Some((hello.peer(), transcript));
        Ok(ListenerStep::Send((CHALLENGE, serde_json::to_vec(&challenge).expect("texts"))))
    }

    fn proof(
        &self,
        payload: &[u8],
        peer: PeerIdentity,
        transcript: &Transcript,
    ) -> Result<ListenerStep, HandshakeError> {
        let secret = self.secret.as_ref().expect("a peer is challenged only if there is a secret");
        let proof: Proof = serde_json::from_slice(payload).map_err(|_| HandshakeError::Malformed)?;
        let is_proved = |key: &Key<'_>| is_mac(transcript.mac(*key, "dialer"), &proof.mac);
        let key = secret.keys().find(is_proved).ok_or(HandshakeError::Mac)?;
        let peer = self.reject_own_id(peer)?;
        secret.remember_key(&peer.server_id, key);
        Ok(ListenerStep::Proven(Proven {
            peer,
            seals: Some(transcript.seals(key)),
            with_previous_secret: key.is_previous,
        }))
    }

    fn reject_own_id(&self, peer: PeerIdentity) -> Result<PeerIdentity, HandshakeError> {
        if peer.server_id == self.own_id { Err(HandshakeError::SameId) } else { Ok(peer) }
    }
}

/// The result for a peer that is not authenticated. Its `placement` is ignored, so it owns no partitions.
fn without_seals(peer: PeerIdentity, with_previous_secret: bool) -> ListenerStep {
    ListenerStep::Proven(Proven { peer: PeerIdentity { places: false, ..peer }, seals: None, with_previous_secret })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mesh::{FrameError, Framing, Next, append_frame};

    const LABEL: &str = "queen-mesh/1";

    fn secret(text: &str) -> Secret {
        Secret::new(text).expect("a secret")
    }

    fn me(server_id: &str) -> Identity {
        Identity {
            server_id: server_id.to_owned(),
            http_addr: "http://10.0.0.1:6632".to_owned(),
            epoch: 0xabc,
            lacks_users: false,
        }
    }

    fn dialer(text: &str) -> (Dialer, (u8, Vec<u8>)) {
        Dialer::new(secret(text), LABEL, &me("a"), "b:6633", &[1; 16])
    }

    fn listener(text: Option<&str>, legacy: bool) -> Listener {
        Listener::new(text.map(secret), LABEL, "b", legacy, [2; 16])
    }

    fn challenge(listener: &mut Listener, (tag, hello): &(u8, Vec<u8>)) -> (u8, Vec<u8>) {
        match listener.step(*tag, hello) {
            Ok(ListenerStep::Send(frame)) => frame,
            other => panic!("a challenge, not {other:?}"),
        }
    }

    fn proven(step: Result<ListenerStep, HandshakeError>) -> Proven {
        match step {
            Ok(ListenerStep::Proven(proven)) => proven,
            other => panic!("a peer, not {other:?}"),
        }
    }

    #[test]
    fn two_ends_with_the_same_secret_authenticate_and_share_keys() {
        let ((dialer, hello), mut listener) = (dialer("s3cret"), listener(Some("s3cret"), false));
        let (tag, payload) = challenge(&mut listener, &hello);
        let DialerStep { send: (tag, proof), proven: there } =
            dialer.step(tag, &payload).expect("the listener's proof");
        assert_eq!(there.peer.server_id, "b");
        let here = proven(listener.step(tag, &proof));
        let peer = PeerIdentity {
            server_id: "a".to_owned(),
            http_addr: Some("http://10.0.0.1:6632".to_owned()),
            epoch: Some(0xabc),
            places: true,
            lacks_users: false,
            dialled: Some("b:6633".to_owned()),
        };
        assert_eq!(here.peer, peer);
        let (there, here) = (there.seals.expect("keys"), here.seals.expect("keys"));
        let (mut seal, mut framing) = (there.forward, Framing::unauthenticated());
        framing.trust(Some(here.forward));
        let mut out = Vec::new();
        append_frame(&mut out, 40, b"{\"enabled\":true}", Some(&mut seal));
        assert!(matches!(framing.next(&out), Ok(Next::Frame { tag: 40, .. })));
        assert_eq!(framing.next(&out), Err(FrameError::Mac), "a replay on the same connection");
        let (mut seal, mut framing) = (here.back, Framing::unauthenticated());
        framing.trust(Some(there.back.clone()));
        assert_eq!(framing.next(&out), Err(FrameError::Mac), "reflected to its sender");
        let mut back = Vec::new();
        append_frame(&mut back, 40, b"{\"enabled\":true}", Some(&mut seal));
        let mut framing = Framing::unauthenticated();
        framing.trust(Some(there.back));
        assert!(matches!(framing.next(&back), Ok(Next::Frame { tag: 40, .. })));
    }

    #[test]
    fn the_secret_and_the_keys_are_never_sent() {
        let ((dialer, hello), mut listener) = (dialer("s3cret-of-all"), listener(Some("s3cret-of-all"), false));
        let sent = challenge(&mut listener, &hello);
        let step = dialer.step(sent.0, &sent.1).expect("a proof");
        for payload in [&hello.1, &sent.1, &step.send.1] {
            let payload = String::from_utf8_lossy(payload);
            assert!(!payload.contains("s3cret"), "{payload}");
            let seals = step.proven.seals.as_ref().expect("keys");
            assert!(
                !payload.contains(&hex(&seals.forward.key)) && !payload.contains(&hex(&seals.back.key)),
                "{payload}"
            );
        }
        assert_eq!(format!("{:?}", secret("s3cret")), "(not shown)");
        assert_eq!(format!("{:?}", step.proven.seals.expect("keys").forward), "Seal { frames: 0, .. }");
    }

    #[test]
    fn a_different_secret_is_detected_by_both_ends() {
        let ((dialer, hello), mut listener) = (dialer("one"), listener(Some("other"), true));
        let (tag, payload) = challenge(&mut listener, &hello);
        assert_eq!(dialer.step(tag, &payload).expect_err("another secret"), HandshakeError::Mac);
        let forged = serde_json::to_vec(&Proof { mac: hex(&[0; 32]) }).expect("JSON");
        assert_eq!(listener.step(PROOF, &forged).expect_err("a guess"), HandshakeError::Mac);
    }

    #[test]
    fn hello_cannot_be_changed_in_transit() {
        for (from, to) in [
            (r#""http_addr":"http://10.0.0.1:6632""#, r#""http_addr":"http://10.6.6.6:6632""#),
            (r#""eph_epoch":"abc""#, r#""eph_epoch":"abd""#),
            (r#""dialled":"b:6633""#, r#""dialled":"c:6633""#),
            (r#""server_id":"a""#, r#""server_id":"x""#),
            (r#""placement":"queen-tpc/1""#, r#""placement":"queen-tpc/2""#),
        ] {
            let ((dialer, hello), mut listener) = (dialer("s3cret"), listener(Some("s3cret"), true));
            let swapped = String::from_utf8(hello.1).expect("JSON").replace(from, to);
            let (tag, payload) = challenge(&mut listener, &(HELLO, swapped.into_bytes()));
            assert_eq!(dialer.step(tag, &payload).expect_err(to), HandshakeError::Mac);
        }
    }

    #[test]
    fn neither_half_can_be_replayed() {
        // Record a whole handshake.
        let ((one, hello), mut first) = (dialer("s3cret"), listener(Some("s3cret"), false));
        let sent = challenge(&mut first, &hello);
        let proof = one.step(sent.0, &sent.1).expect("a proof").send.1;
        // Replay the dialer's half to the same listener, which has a new nonce.
        let mut again = Listener::new(Some(secret("s3cret")), LABEL, "b", false, [3; 16]);
        challenge(&mut again, &hello);
        assert_eq!(again.step(PROOF, &proof).expect_err("a replay"), HandshakeError::Mac);
        // Replay the listener's half to the same dialer, which has a new nonce.
        let (fresh, _) = Dialer::new(secret("s3cret"), LABEL, &me("a"), "b:6633", &[9; 16]);
        assert_eq!(fresh.step(sent.0, &sent.1).expect_err("a replay"), HandshakeError::Mac);
        // Replay the dialer's half on a connection of another kind.
        let mut link = Listener::new(Some(secret("s3cret")), "queen-peer/1", "b", false, [2; 16]);
        challenge(&mut link, &hello);
        assert_eq!(link.step(PROOF, &proof).expect_err("another kind of connection"), HandshakeError::Mac);
        // A listener does not accept its own MAC as a proof.
        let reflected = serde_json::from_slice::<Challenge>(&sent.1).expect("JSON").mac;
        let reflected = serde_json::to_vec(&Proof { mac: reflected }).expect("JSON");
        let mut third = listener(Some("s3cret"), false);
        challenge(&mut third, &hello);
        assert_eq!(third.step(PROOF, &reflected).expect_err("a reflection"), HandshakeError::Mac);
    }

    #[test]
    fn unexpected_frames_fail_the_handshake() {
        let (_, hello) = dialer("s3cret");
        let fresh = || listener(Some("s3cret"), true);
        for tag in [PROOF, CHALLENGE, 1, 3, 40, 99] {
            assert_eq!(fresh().step(tag, b"{}").expect_err("before HELLO"), HandshakeError::Unexpected, "{tag}");
        }
        let mut twice = fresh();
        challenge(&mut twice, &hello);
        assert_eq!(twice.step(HELLO, &hello.1).expect_err("HELLO twice"), HandshakeError::Unexpected);
        let (dialer, _) = dialer("s3cret");
        assert_eq!(dialer.step(HELLO, &hello.1).expect_err("HELLO back"), HandshakeError::Unexpected);
    }

    #[test]
    fn a_malformed_payload_fails_the_handshake() {
        for payload in [
            "",
            "{}",
            "[]",
            r#"{"server_id":"","nonce":"00"}"#,
            r#"{"server_id":"a"}"#,
            r#"{"server_id":7,"nonce":"0"}"#,
        ] {
            let step = listener(Some("s3cret"), true).step(HELLO, payload.as_bytes());
            assert_eq!(step.expect_err(payload), HandshakeError::Malformed);
        }
        for mac in ["", "0", "zz", "é", "00"] {
            let (_, hello) = dialer("s3cret");
            let mut listener = listener(Some("s3cret"), true);
            challenge(&mut listener, &hello);
            let proof = serde_json::to_vec(&Proof { mac: mac.to_owned() }).expect("JSON");
            assert_eq!(listener.step(PROOF, &proof).expect_err(mac), HandshakeError::Mac);
        }
    }

    #[test]
    fn the_legacy_handshake_is_accepted_if_allowed_and_authenticates_nobody() {
        let (tag, old) = Dialer::legacy_handshake(Some(&secret("s3cret")), "old", &[5; 16]);
        let taken = proven(listener(Some("s3cret"), true).step(tag, &old));
        assert_eq!((taken.peer.server_id.as_str(), taken.peer.places), ("old", false));
        assert!(taken.seals.is_none());
        assert_eq!(listener(Some("s3cret"), false).step(tag, &old).expect_err("not allowed"), HandshakeError::Legacy);
        assert_eq!(listener(Some("other"), true).step(tag, &old).expect_err("another secret"), HandshakeError::Mac);
        let bare = br#"{"server_id":"old","nonce":"00","placement":"queen-tpc/1"}"#;
        assert_eq!(listener(Some("s3cret"), true).step(tag, bare).expect_err("no MAC"), HandshakeError::Mac);
    }

    #[test]
    fn the_legacy_mac_covers_the_nonce_in_hexadecimal() {
        let (_, old) = Dialer::legacy_handshake(Some(&secret("key")), "old", &[0xab; 16]);
        let old: Hello = serde_json::from_slice(&old).expect("JSON");
        assert_eq!(old.nonce, "abababababababababababababababab");
        // printf abab…ab | openssl dgst -sha256 -hmac key
        let expected = "212a038217cf7764783e9566b5dc4c18a2b2d7bc3f877735c8a9ea0c5ce99a22";
        assert_eq!(old.mac.as_deref(), Some(expected));
    }

    #[test]
    fn without_a_secret_every_peer_is_accepted_and_none_is_trusted() {
        let (_, hello) = dialer("whatever");
        let old = Dialer::legacy_handshake(None, "old", &[5; 16]);
        for (tag, payload) in [hello, old] {
            let taken = proven(listener(None, true).step(tag, &payload));
            assert!(!taken.peer.places && taken.seals.is_none());
        }
    }

    #[test]
    fn a_broker_does_not_accept_itself_as_a_peer() {
        let (dialer, hello) = Dialer::new(secret("s3cret"), LABEL, &me("b"), "b:6633", &[1; 16]);
        let mut itself = listener(Some("s3cret"), true);
        let (tag, payload) = challenge(&mut itself, &hello);
        assert_eq!(dialer.step(tag, &payload).expect_err("itself"), HandshakeError::SameId);
        let (tag, old) = Dialer::legacy_handshake(None, "b", &[5; 16]);
        assert_eq!(listener(None, true).step(tag, &old).expect_err("itself"), HandshakeError::SameId);
    }
}
