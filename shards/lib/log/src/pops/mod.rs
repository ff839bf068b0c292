//! Pops and acks: they lease a group's messages, and move its cursors.

mod ack;
mod ack_retries;
mod ack_search;
mod claim;
mod delays;
mod discovery;
mod extend;
mod first_pops;
mod herd;
pub(crate) mod leases;
mod listings;
mod moving;
mod park;
mod pass;
mod pop;
mod progress;
mod renewal;
mod repeats;
mod revoke;
pub(crate) mod shared;
mod targets;
mod unclaim;
pub(crate) use self::{
    ack::{AckDecision, AckOrigin, AckWrite, CursorRef, kept},
    ack_retries::{LateAcks, Retries},
    ack_search::{AckSearch, AckTarget},
    discovery::Turns,
    extend::SpanExtension,
    first_pops::StoredFirstPops,
    herd::Herd,
    leases::Leases,
    listings::Listings,
    moving::MovingCursors,
    progress::{FirstRead, PopOp, Progress},
    renewal::{RenewOp, Renewals},
    revoke::RevokeOp,
    shared::{
        ack::SharedAcks,
        cached::CachedSpans,
        write::{Joiner, SharedWrite},
    },
};
