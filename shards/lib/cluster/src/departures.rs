//! Partitions on their way to their new owners.
//!
//! A partition that was taken out of the engine is sent in pieces, several at a time, and kept until its new owner has
//! adopted it. Partitions that requests wait for go first. A failed transfer is retried after a backoff: the owner may
//! be starting or full, or may not know yet that it is the owner. All attempts of a transfer have the same number, so
//! that it is adopted only once.
//!
//! If the last piece was sent but its answer was lost, the receiver may have adopted the partition. Until that node has
//! answered, the partition is neither sent to another node nor put back. The wait ends when the node has not been a
//! member for [`ADOPTER_TIMEOUT_MS`], or for [`ADOPTER_TIMEOUT_LEAVING_MS`] if this node is leaving. It also ends if
//! the node returns as another incarnation, which does not know whether it did. Then the partition goes to its current
//! owner: duplicates are better than losses. Only calls with a deadline are dropped.

use std::{mem, sync::Arc};

use queen_ephemeral::{Millis, PartitionSnapshot};
use queen_fabric::members::{Member, Members};
use queen_ids::PartitionKey;

use crate::{Owner, PreviousOwners, owner_of, parcel};

/// The maximum number of partitions for one node that are out of the engine at a time. There are fewer if they are
/// large: no further one is taken out while a full window has still to be sent. No node serves a partition on its
/// way.
pub const OUTGOING_MAX: usize = 64;

/// The maximum number of additional partitions for one node that are taken out, of any size, because requests wait for
/// them.
const AWAITED_MAX: usize = 16;

/// The window: how many full pieces may be in flight to one node. There are several, so that neither end waits for the
/// other. There are only a few, because requests to the same node wait behind them. The limit is applied in bytes, so
/// more small pieces fit in.
const WINDOW_PIECES: usize = 4;

/// How long to wait for the answer to a piece.
const ANSWER_MAX_MS: Millis = 2_000;

/// The backoff after a failed attempt. It starts at the minimum and doubles with each further failure, up to the
/// maximum.
const BACKOFF_MIN_MS: Millis = 50;
const BACKOFF_MAX_MS: Millis = 1_000;

/// How long to wait for a node that may have adopted a partition and is no longer a member.
pub const ADOPTER_TIMEOUT_MS: Millis = 10_000;

/// The same if this node is leaving. A partition that is still waiting when the node exits is lost.
pub const ADOPTER_TIMEOUT_LEAVING_MS: Millis = 1_000;

/// The partitions that a node hands over to others.
#[derive(Debug, Default)]
pub struct OutgoingTransfers {
    /// The size of a full piece.
    piece_bytes: usize,
    /// In the order in which they are sent: first those that requests wait for, then the oldest.
    transfers: Vec<Transfer>,
    last_transfer: u64,
}

/// A partition on its way.
#[derive(Debug)]
struct Transfer {
    number: u64,
    snapshot: PartitionSnapshot,
    /// The node that it was last sent to. Before the first attempt, the owner when it was taken out.
    to: Arc<str>,
    /// When the ages of its messages were last updated.
    ages_updated_ms: Millis,
    stage: Stage,
    /// Attempts so far.
    attempts: u32,
    backoff_ms: Millis,
    adopter: Option<PossibleAdopter>,
}

#[derive(Debug)]
enum Stage {
    Waiting { until_ms: Millis },
    Sending(Attempt),
    PuttingBack,
}

#[derive(Debug)]
struct Attempt {
    to: Member,
    encoder: parcel::Encoder,
    /// The size of all pieces, and of a full one.
    bytes: usize,
    piece_bytes: usize,
    /// The number of pieces that were sent, and how many of those were answered. Answers arrive in order.
    sent: usize,
    answered: usize,
    /// When the next answer is overdue.
    end_ms: Millis,
    /// The partition may have been adopted in an earlier attempt.
    may_be_adopted: bool,
}

/// A node that was sent a whole partition and may have adopted it.
#[derive(Debug)]
struct PossibleAdopter {
    member: Member,
    /// Since when it has not been a member. `None` if it is one.
    absent_since_ms: Option<Millis>,
}

/// Identifies a piece that was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PieceId {
    /// The transfer's number.
    pub transfer: u64,
    /// Its index, from 0.
    pub index: u32,
    /// Whether it is the last one.
    pub is_last: bool,
    attempt: u32,
}

/// A piece of a partition to send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Piece {
    /// Its id, for [`OutgoingTransfers::answered`].
    pub id: PieceId,
    /// The id of the member that it is sent to.
    pub to: Arc<str>,
    /// The partition.
    pub key: PartitionKey,
    /// Its bytes.
    pub bytes: Vec<u8>,
    /// How many of them, at their end, are terms of calls. An older node must not see those.
    pub terms_bytes: usize,
}

/// What to do next.
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    /// Send a piece, and report the outcome to [`OutgoingTransfers::answered`]. If it cannot be sent, report that at
    /// once.
    Send(Piece),
    /// Put the partition of this transfer back into the engine, because this node owns it again. Report to
    /// [`OutgoingTransfers::put_back`] whether that worked.
    PutBack(u64),
    /// Log that consumers may get messages twice. Nothing else is needed. Another node may have adopted the partition,
    /// but it is gone, or has restarted and does not know. The partition now goes to its owner.
    PossibleDuplicate {
        /// The transfer's number.
        transfer: u64,
        /// The id of the node that may have adopted the partition.
        whom: Arc<str>,
    },
    /// Wait until this time, for an answer, or for a change of the members, whichever comes first. `None` means no time
    /// limit.
    Wait(Option<Millis>),
}

/// The outcome of a piece.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The node has taken the piece. With the last piece, it has adopted the partition.
    Taken,
    /// The node has not adopted the partition, and will not unless it is sent again.
    Refused,
    /// The piece could not be sent.
    Unsent,
    /// The link broke before the answer. The piece may have arrived.
    Lost,
}

impl OutgoingTransfers {
    /// Starts without transfers. Their numbers count up from `seed`. Pass a random one, because the numbers of
    /// different senders must not overlap. A piece has at most `piece_bytes`.
    #[must_use]
    pub fn new(seed: u64, piece_bytes: usize) -> Self {
        Self { piece_bytes, last_transfer: seed, ..Self::default() }
    }

    /// Whether another partition may be taken out of the engine for a node.
    #[must_use]
    pub fn has_room(&self, to: &str) -> bool {
        let load = self.load(to);
        load.transfers < OUTGOING_MAX && load.left_bytes < self.window_bytes()
    }

    /// Whether a partition may be taken out for a node because requests wait for it there.
    #[must_use]
    pub fn has_room_for_awaited(&self, to: &str) -> bool {
        self.load(to).transfers < OUTGOING_MAX + AWAITED_MAX
    }

    /// Sends a partition before all others, because requests wait for it. Returns false if it is not on its way.
    pub fn prefer(&mut self, key: &PartitionKey) -> bool {
        let at = self.transfers.iter().position(|transfer| transfer.has_key(key));
        if let Some(at) = at {
            self.transfers[..=at].rotate_right(1);
        }
        at.is_some()
    }

    /// Whether no partition is on its way.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.transfers.is_empty()
    }

    /// The partitions on their way.
    pub fn parcels(&self) -> impl Iterator<Item = &PartitionSnapshot> {
        self.transfers.iter().map(|transfer| &transfer.snapshot)
    }

    /// Whether a partition is on its way.
    #[must_use]
    pub fn contains(&self, key: &PartitionKey) -> bool {
        self.transfers.iter().any(|transfer| transfer.has_key(key))
    }

    /// Whether a partition may soon be put back into the engine. This is so if it is on its way and, as far as is
    /// known, no other node has adopted it. It is false if a node may have adopted the partition and does not answer,
    /// because requests should not wait for that.
    #[must_use]
    pub fn may_come_back(&self, key: &PartitionKey) -> bool {
        let transfer = self.transfers.iter().find(|transfer| transfer.has_key(key));
        transfer.is_some_and(|transfer| transfer.adopter.is_none() || matches!(transfer.stage, Stage::Sending(_)))
    }

    /// The partition of a transfer, with the ages of its messages as of now.
    pub fn parcel(&mut self, now_ms: Millis, transfer: u64) -> Option<&mut PartitionSnapshot> {
        let transfer = self.transfers.iter_mut().find(|one| one.number == transfer)?;
        transfer.update_ages(now_ms);
        Some(&mut transfer.snapshot)
    }

    /// Adds a partition that was just taken out of the engine, with the id of its owner.
    pub fn add(&mut self, now_ms: Millis, snapshot: PartitionSnapshot, to: Arc<str>) {
        self.last_transfer = self.last_transfer.wrapping_add(1);
        self.transfers.push(Transfer {
            number: self.last_transfer,
            snapshot,
            to,
            ages_updated_ms: now_ms,
            stage: Stage::Waiting { until_ms: now_ms },
            attempts: 0,
            backoff_ms: BACKOFF_MIN_MS,
            adopter: None,
        });
    }

    /// Adapts the transfers to a change of the members. Waiting ones are tried at once. So are those that are being
    /// sent to a node that no longer owns the partition, unless that node may have adopted it.
    pub fn members_changed(&mut self, now_ms: Millis, members: Option<&Members>, previous: &PreviousOwners) {
        for at in 0..self.transfers.len() {
            let transfer = &self.transfers[at];
            let is_restarted = match &transfer.stage {
                Stage::Waiting { .. } => true,
                Stage::Sending(attempt) if transfer.adopter.is_none() => {
                    self.destination(at, now_ms, members, previous).is_none_or(|to| to != attempt.to)
                }
                Stage::Sending(_) | Stage::PuttingBack => false,
            };
            let transfer = &mut self.transfers[at];
            transfer.backoff_ms = BACKOFF_MIN_MS;
            if is_restarted {
                transfer.stage = Stage::Waiting { until_ms: now_ms };
            }
        }
    }

    /// Returns what to do now. Call it again until it returns [`Step::Wait`].
    pub fn next(&mut self, now_ms: Millis, members: Option<&Members>, previous: &PreviousOwners) -> Step {
        self.transfers.iter_mut().for_each(|transfer| transfer.check_timeout(now_ms));
        let (window_bytes, piece_bytes) = (self.window_bytes(), self.piece_bytes);
        let mut loads = self.loads();
        let mut wake_ms = None::<Millis>;
        for at in 0..self.transfers.len() {
            if self.transfers[at].is_due(now_ms) {
                if let Some(whom) = self.transfers[at].give_up_on_adopter(now_ms, members) {
                    return Step::PossibleDuplicate { transfer: self.transfers[at].number, whom };
                }
                let Some(to) = self.destination(at, now_ms, members, previous) else {
                    self.transfers[at].stage = Stage::PuttingBack;
                    return Step::PutBack(self.transfers[at].number);
                };
                // The first transfer does not wait for the others, because its pieces go first.
                if at > 0 && loads.of(&to.id).started_bytes >= window_bytes {
                    // It is tried again after the next answer to an earlier transfer.
                    continue;
                }
                let to_id = Arc::clone(&to.id);
                self.transfers[at].start(now_ms, to, piece_bytes);
                loads.of(&to_id).started_bytes += self.transfers[at].left_bytes();
            }
            if let Stage::Sending(attempt) = &self.transfers[at].stage
                && attempt.sent < attempt.pieces()
                && loads.of(&attempt.to.id).in_flight_bytes < window_bytes
            {
                return Step::Send(self.transfers[at].next_piece(now_ms));
            }
            wake_ms = wake_ms.into_iter().chain(self.transfers[at].wake_ms()).min();
        }
        Step::Wait(wake_ms)
    }

    /// The window in bytes. Another piece is sent to a node while less than this is in flight to it.
    const fn window_bytes(&self) -> usize {
        WINDOW_PIECES * self.piece_bytes
    }

    fn load(&self, to: &str) -> Load {
        let mut load = Load::default();
        self.transfers.iter().filter(|transfer| *transfer.to == *to).for_each(|transfer| load.add(transfer));
        load
    }

    fn loads(&self) -> Loads {
        let mut loads = Loads::default();
        self.transfers.iter().for_each(|transfer| loads.of(&transfer.to).add(transfer));
        loads
    }

    /// Where a transfer goes: to the node that may have adopted it, or else to the owner. `None` is this node.
    fn destination(
        &self,
        at: usize,
        now_ms: Millis,
        members: Option<&Members>,
        previous: &PreviousOwners,
    ) -> Option<Member> {
        let Transfer { adopter, snapshot, .. } = &self.transfers[at];
        if let Some(adopter) = adopter {
            return Some(adopter.member.clone());
        }
        match owner_of(members, previous, now_ms, (snapshot.tenant(), snapshot.queue(), snapshot.partition())) {
            Owner::Remote(owner) => Some(owner),
            Owner::Local | Owner::Pending => None,
        }
    }

    /// Takes the outcome of a piece. Returns true if that completes the transfer: the node has adopted the partition.
    pub fn answered(&mut self, now_ms: Millis, id: PieceId, reply: Reply) -> bool {
        let Some(at) = self.transfers.iter().position(|one| one.number == id.transfer) else { return false };
        if id.is_last && reply == Reply::Taken {
            // A late answer counts as well.
            self.transfers.remove(at);
            return true;
        }
        let transfer = &mut self.transfers[at];
        let Stage::Sending(attempt) = &mut transfer.stage else { return false };
        if id.attempt != transfer.attempts {
            return false;
        }
        match reply {
            Reply::Taken => {
                attempt.answered += 1;
                attempt.end_ms = now_ms + ANSWER_MAX_MS;
            }
            Reply::Refused => {
                transfer.adopter = None;
                transfer.fail(now_ms);
            }
            Reply::Unsent => {
                if !attempt.may_be_adopted {
                    transfer.adopter = None;
                }
                transfer.fail(now_ms);
            }
            Reply::Lost => transfer.fail(now_ms),
        }
        false
    }

    /// Takes the outcome of [`Step::PutBack`]: whether the partition is in the engine again.
    pub fn put_back(&mut self, now_ms: Millis, transfer: u64, is_back: bool) {
        let Some(at) = self.transfers.iter().position(|one| one.number == transfer) else { return };
        if is_back {
            self.transfers.remove(at);
        } else {
            self.transfers[at].fail(now_ms);
        }
    }
}

/// The transfers to one node.
#[derive(Debug, Default)]
struct Load {
    transfers: usize,
    /// The bytes that have still to arrive.
    left_bytes: usize,
    /// The same, only of the transfers that are being sent.
    started_bytes: usize,
    /// The bytes that were sent and are not answered yet.
    in_flight_bytes: usize,
}

/// The transfers to each node.
#[derive(Debug, Default)]
struct Loads(Vec<(Arc<str>, Load)>);

impl Load {
    fn add(&mut self, transfer: &Transfer) {
        self.transfers += 1;
        self.left_bytes += transfer.left_bytes();
        if let Stage::Sending(attempt) = &transfer.stage {
            self.started_bytes += transfer.left_bytes();
            self.in_flight_bytes += attempt.sent_bytes() - attempt.answered_bytes();
        }
    }
}

impl Loads {
    fn of(&mut self, to: &Arc<str>) -> &mut Load {
        // There are few nodes, and equal ids usually share an allocation.
        let at = self.0.iter().position(|(id, _)| Arc::ptr_eq(id, to) || id == to);
        let at = at.unwrap_or_else(|| {
            self.0.push((Arc::clone(to), Load::default()));
            self.0.len() - 1
        });
        &mut self.0[at].1
    }
}

impl Transfer {
    /// The bytes that have still to arrive.
    fn left_bytes(&self) -> usize {
        match &self.stage {
            Stage::Sending(attempt) => attempt.bytes - attempt.answered_bytes(),
            Stage::Waiting { .. } | Stage::PuttingBack => self.snapshot.payload_bytes() as usize,
        }
    }

    fn is_due(&self, now_ms: Millis) -> bool {
        matches!(self.stage, Stage::Waiting { until_ms } if now_ms >= until_ms)
    }

    fn has_key(&self, key: &PartitionKey) -> bool {
        let snapshot = &self.snapshot;
        (snapshot.tenant(), snapshot.queue(), snapshot.partition()) == (key.tenant, &*key.queue, &*key.partition)
    }

    fn update_ages(&mut self, now_ms: Millis) {
        let elapsed_ms = now_ms.saturating_sub(mem::replace(&mut self.ages_updated_ms, now_ms));
        self.snapshot.advance_age(elapsed_ms);
    }

    /// Stops waiting for the node that may have adopted the partition, if that node has restarted or has been gone for
    /// too long. Returns its id if so.
    fn give_up_on_adopter(&mut self, now_ms: Millis, members: Option<&Members>) -> Option<Arc<str>> {
        let adopter = self.adopter.as_mut()?;
        let id = &adopter.member.id;
        let is_over = match members.and_then(|members| members.members.iter().find(|member| member.id == *id)) {
            Some(member) => {
                adopter.absent_since_ms = None;
                member.epoch != adopter.member.epoch
            }
            None => {
                let is_leaving = members.is_some_and(|members| !members.members.iter().any(|one| members.is_me(one)));
                let timeout_ms = if is_leaving { ADOPTER_TIMEOUT_LEAVING_MS } else { ADOPTER_TIMEOUT_MS };
                now_ms >= *adopter.absent_since_ms.get_or_insert(now_ms) + timeout_ms
            }
        };
        let whom = is_over.then(|| Arc::clone(id))?;
        self.adopter = None;
        self.snapshot.set_in_doubt();
        Some(whom)
    }

    fn start(&mut self, now_ms: Millis, to: Member, piece_bytes: usize) {
        self.update_ages(now_ms);
        self.attempts += 1;
        self.to = Arc::clone(&to.id);
        self.stage = Stage::Sending(Attempt {
            to,
            encoder: parcel::Encoder::default(),
            bytes: parcel::encoded_bytes(&self.snapshot),
            piece_bytes,
            sent: 0,
            answered: 0,
            end_ms: now_ms + ANSWER_MAX_MS,
            may_be_adopted: self.adopter.is_some(),
        });
    }

    /// The next piece, which counts as sent.
    fn next_piece(&mut self, now_ms: Millis) -> Piece {
        let Stage::Sending(attempt) = &mut self.stage else { unreachable!("pieces are only taken while sending") };
        if attempt.sent == attempt.answered {
            attempt.end_ms = now_ms + ANSWER_MAX_MS;
        }
        let (index, start) = (attempt.sent, attempt.sent_bytes());
        attempt.sent += 1;
        let bytes = attempt.sent_bytes() - start;
        let bytes = attempt.encoder.next_piece(&self.snapshot, bytes);
        let terms_from = attempt.bytes - parcel::terms_bytes(&self.snapshot);
        let terms_bytes = attempt.sent_bytes().saturating_sub(terms_from).min(bytes.len());
        let is_last = attempt.sent == attempt.pieces();
        if is_last && self.adopter.is_none() {
            self.adopter = Some(PossibleAdopter { member: attempt.to.clone(), absent_since_ms: None });
        }
        let snapshot = &self.snapshot;
        let (queue, partition) = (snapshot.queue().to_owned(), snapshot.partition().to_owned());
        Piece {
            id: PieceId { transfer: self.number, index: index as u32, is_last, attempt: self.attempts },
            to: Arc::clone(&attempt.to.id),
            key: PartitionKey { tenant: snapshot.tenant(), queue, partition },
            bytes,
            terms_bytes,
        }
    }

    /// Fails the attempt if an answer is overdue.
    fn check_timeout(&mut self, now_ms: Millis) {
        if let Stage::Sending(attempt) = &self.stage
            && attempt.is_waiting()
            && now_ms >= attempt.end_ms
        {
            self.fail(now_ms);
        }
    }

    fn fail(&mut self, now_ms: Millis) {
        self.stage = Stage::Waiting { until_ms: now_ms + self.backoff_ms };
        self.backoff_ms = (self.backoff_ms * 2).min(BACKOFF_MAX_MS);
    }

    /// When to look at the transfer again if no answer arrives before.
    fn wake_ms(&self) -> Option<Millis> {
        match &self.stage {
            Stage::Waiting { until_ms } => Some(*until_ms),
            Stage::Sending(attempt) => attempt.is_waiting().then_some(attempt.end_ms),
            Stage::PuttingBack => None,
        }
    }
}

impl Attempt {
    fn pieces(&self) -> usize {
        self.bytes.div_ceil(self.piece_bytes)
    }

    fn is_waiting(&self) -> bool {
        self.sent > self.answered
    }

    fn sent_bytes(&self) -> usize {
        (self.sent * self.piece_bytes).min(self.bytes)
    }

    fn answered_bytes(&self) -> usize {
        (self.answered * self.piece_bytes).min(self.bytes)
    }
}
