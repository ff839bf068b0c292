//! The mesh protocol between brokers: frames over TCP, and the handshake in which the two ends authenticate each other.
//!
//! ```text
//! u32 BE length | u8 type | payload | (16 bytes of MAC, after an authenticated handshake)
//! ```
//!
//! The mesh shard is the caller. It reads bytes into its own buffer, gets the next frame from a [`Framing`] and parses
//! it as a [`Message`]. On a new connection, [`Dialer`] and [`Listener`] first carry out the handshake. No sockets, no
//! clock: random numbers come in as arguments.
//!
//! A frame of an unknown type is skipped, because brokers of two versions run side by side during a rolling upgrade.

mod frame;
mod handshake;
mod message;
mod secret;

pub use frame::{FRAME_BYTES_MAX, FrameError, Framing, HANDSHAKE_FRAME_BYTES_MAX, MAC_BYTES, Next, append_frame};
pub use handshake::{
    Dialer, DialerStep, HandshakeError, Identity, Listener, ListenerStep, Nonce, PLACEMENT, PeerIdentity, Proven,
    SERVER_ID_BYTES_MAX, Seal, Seals, is_server_id,
};
pub use message::{
    Administration, Candidate, HeardPeer, Message, MessageError, NAME_BYTES_MAX, PLACES_PER_FRAME, PartitionHint,
    QueueName, SharedQueue, View, Watch,
};
pub use secret::Secret;
