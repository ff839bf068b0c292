//! The rules by which the nodes of a cluster share a set of partitions. There is no I/O, no clock and no runtime here.
//!
//! Every partition has one owner among the members. All nodes that know the same members agree on it ([`owner_of`]).
//! When the members change, partitions move to their new owners:
//!
//! - The previous owner finds the partitions that it no longer owns ([`Search`]), takes them out of its engine, and
//!   sends them in pieces. It keeps each partition until the new owner has adopted it ([`OutgoingTransfers`]).
//! - The new owner puts the pieces together ([`Pieces`]) and adopts each partition once ([`Adopted`]). It holds
//!   requests for a partition ([`Gate`]) until the previous owners ([`PreviousOwners`]) have nothing left of it.
//!
//! A request that was sent to the wrong node meanwhile is sent again ([`Redirects`]).
//!
//! These types are state machines. They return what to do next, and the caller reports the outcome. The caller also
//! passes the time, in milliseconds of a clock that never goes back.
//!
//! As long as each partition has one owner at a time, its messages are neither duplicated nor reordered, and none is
//! lost except with a node that crashes. A partition can have two owners if members do not learn of each other within
//! the time that they wait.

mod arrivals;
mod departures;
mod gate;
mod owner;
pub mod parcel;
mod previous_owners;
mod redirect;
mod search;

pub use arrivals::{ADOPTED_MAX, Adopted, Arrived, PieceError, Pieces, TRANSFERS_MAX};
pub use departures::{
    ADOPTER_TIMEOUT_LEAVING_MS, ADOPTER_TIMEOUT_MS, OUTGOING_MAX, OutgoingTransfers, Piece, PieceId, Reply, Step,
};
pub use gate::{Gate, InquiryAnswer, Next, Reached, Refusal};
pub use owner::{DEFAULT_PARTITION, Owner, owner_of};
pub use previous_owners::{PREVIOUS_OWNERS_MS, PreviousOwners, SILENT_MAX_MS};
pub use redirect::{Redirect, Redirects, Rejection};
pub use search::Search;
