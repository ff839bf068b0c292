//! Pops and acks: they lease a group's messages, and move its cursors.

pub(crate) mod ack;
pub(crate) mod ack_retries;
pub(crate) mod ack_search;
mod claim;
pub(crate) mod delays;
pub(crate) mod discovery;
mod extend;
pub(crate) mod first_pops;
pub(crate) mod herd;
pub(crate) mod leases;
pub(crate) mod listings;
pub(crate) mod moving;
mod park;
mod pass;
mod pop;
pub(crate) mod progress;
pub(crate) mod renewal;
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
    shared::{
        ack::SharedAcks,
        cached::CachedSpans,
        write::{Joiner, SharedWrite},
    },
};
