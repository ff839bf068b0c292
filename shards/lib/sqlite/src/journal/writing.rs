//! The frames that are being written. They are answered in order, since a replay ends at the first that is missing.
//!
//! | frame | is written |
//! |---|---|
//! | synced | through the ring, with `O_DIRECT` and `RWF_DSYNC` |
//! | synced, behind cached ones | by the helper, with `fdatasync`: `RWF_DSYNC` covers only its own range |
//! | synced and small, with zeros for the next ones | by the helper, with `O_DIRECT` |
//! | any other, and what the ring has not written whole | by the helper |
//!
//! A synced frame ends on a block, so that no later write touches what it has acknowledged. The ring and the page cache never
//! write at the same time. The role's thread writes nothing itself, since even the page cache may wait for the disk.

use std::{
    collections::VecDeque,
    io,
    sync::Arc,
    task::{Poll, Waker},
    time::Instant,
};

use queen_model::store::Committed;
use queen_runtime::RingWrite;
use queen_storage::disk::is_out_of_space;

use super::{
    file::{FrameWrite, JournalFile, may_be_repeated},
    frame::{Header, Packed},
    helpers::{Blocking, Helpers},
    rows::Placed,
    unapplied::{Frame, Load},
    waiting::Ticket,
};
use crate::{clock::Hold, threads::write::Write};

/// Who writes a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Way {
    Ring,
    Helper(Blocking),
}

/// Where and how a frame is written.
pub(super) struct Spot {
    file: Arc<JournalFile>,
    at: u64,
    pub(super) way: Way,
}

impl Spot {
    /// Gives a frame its padding and its header.
    pub(super) fn take(&self, packed: Packed, mut header: Header, hold: Hold) -> (Frame, FrameWrite) {
        let (Self { file, at, way }, load) = (self, packed.load());
        let block_end = |at: u64| at.next_multiple_of(file.block_bytes as u64);
        let (end, is_cached) = (at + load.bytes, *way == Way::Helper(Blocking::Cached));
        header.bytes = if is_cached { end } else { block_end(end) } - at;
        // A cached frame fills a new block with zeros too. Otherwise the kernel would first read what the file had there.
        let written_bytes = if end > block_end(*at) { block_end(end) - at } else { header.bytes };
        let (mut buffer, rows) = packed.finish(&mut header, file.salt, *at);
        let mut len = written_bytes as usize;
        if *way == Way::Helper(Blocking::Direct) {
            len = (file.end_with_zeros(*at..at + written_bytes) - at) as usize;
            buffer.extend_with_zeros(len, file.block_bytes);
        }
        let (placed, load) = (Placed { header, holder: file.number, at: *at }, Load { bytes: header.bytes, ..load });
        (
            Frame { placed, file: Arc::clone(file), rows, load, started_at: Instant::now(), _hold: hold },
            FrameWrite { file: Arc::clone(file), buffer: Arc::new(buffer), len, at: *at },
        )
    }
}

enum Progress {
    InRing(RingWrite),
    AtHelper,
    Ended(io::Result<()>),
}

impl Progress {
    fn ended(written: io::Result<()>, flight: &Flight) -> Self {
        Self::Ended(written.and_then(|()| flight.bytes.file.check_name()))
    }
}

/// Whether a write has failed in a way that leaves the earlier frames as they are.
fn leaves_earlier_frames(error: &io::Error) -> bool {
    is_out_of_space(error) || matches!(error.kind(), io::ErrorKind::FileTooLarge | io::ErrorKind::NotFound)
}

/// A batch whose guards have held.
pub(super) struct Flight {
    pub(super) ticket: Ticket,
    pub(super) write: Box<Write>,
    pub(super) committed: Committed,
    pub(super) frame: Frame,
    pub(super) bytes: FrameWrite,
    pub(super) is_synced: bool,
}

#[derive(Default)]
pub(super) struct Writing {
    flights: VecDeque<(Flight, Way, Progress)>,
    /// The number of the last frame that was cached.
    last_cached: u64,
    /// The executor may not turn again, so the ring is of no use.
    is_stopping: bool,
}

impl Writing {
    pub(super) fn tickets(&self) -> impl ExactSizeIterator<Item = &Ticket> {
        self.flights.iter().map(|(flight, ..)| &flight.ticket)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.flights.is_empty()
    }

    pub(super) fn load(&self) -> Load {
        self.flights.iter().fold(Load::default(), |load, (flight, ..)| load + flight.frame.load)
    }

    /// How to write the next frame, when those up to `synced` are. `None` if it has to wait for those under way.
    pub(super) fn spot(
        &self,
        file: Arc<JournalFile>,
        at: u64,
        bytes: u64,
        is_cached: bool,
        synced: u64,
    ) -> Option<Spot> {
        let end = (at + bytes).next_multiple_of(file.block_bytes as u64);
        // The ring keeps no order, so its zeros could overwrite a later frame.
        let has_zeros = file.end_with_zeros(at..end) > end;
        let way = if is_cached {
            Way::Helper(Blocking::Cached)
        } else if self.last_cached > synced || !at.is_multiple_of(file.block_bytes as u64) {
            Way::Helper(Blocking::Synced)
        } else if file.takes_direct_writes() && !has_zeros && !self.is_stopping && RingWrite::is_possible() {
            Way::Ring
        } else {
            Way::Helper(Blocking::Direct)
        };
        let may_follow = self.flights.back().is_none_or(|(_, last, _)| (*last == Way::Ring) == (way == Way::Ring));
        may_follow.then_some(Spot { file, at, way })
    }

    pub(super) fn start(&mut self, flight: Flight, way: Way, helpers: &Helpers) {
        self.assert_may_start(&flight, way);
        if !flight.is_synced {
            self.last_cached = flight.frame.placed.header.number;
        }
        let progress = match way {
            Way::Ring => Progress::InRing(flight.bytes.start_in_ring()),
            Way::Helper(how) => {
                helpers.write(flight.write.number, how, flight.bytes.clone());
                Progress::AtHelper
            }
        };
        self.flights.push_back((flight, way, progress));
    }

    fn assert_may_start(&self, Flight { frame: Frame { placed, file, .. }, is_synced, .. }: &Flight, way: Way) {
        let is_on_block = |at: u64| at.is_multiple_of(file.block_bytes as u64);
        assert!(!self.has_failed(), "no frame follows one that has failed");
        assert_eq!(*is_synced, way != Way::Helper(Blocking::Cached), "only a cached frame is answered before a sync");
        assert!(!is_synced || is_on_block(placed.end()), "a synced frame ends on a block");
        if matches!(way, Way::Ring | Way::Helper(Blocking::Direct)) {
            assert!(is_on_block(placed.at), "a direct write shares no block with an earlier frame");
            assert!(self.last_cached <= placed.header.synced, "a direct write does not pass a cached frame");
        }
        if let Some((Flight { frame: Frame { placed: last, .. }, .. }, last_way, _)) = self.flights.back() {
            assert!(last.holder == placed.holder && placed.follows(last), "frames under way adjoin in one file");
            assert_eq!(*last_way == Way::Ring, way == Way::Ring, "the ring and the helper take turns");
        }
    }

    /// Takes in that the helper has written the frame of this job.
    pub(super) fn written(&mut self, job: u64, result: io::Result<()>) {
        let found = self.flights.iter_mut().find(|(flight, ..)| flight.write.number == job);
        let (flight, _, progress) = found.expect("a frame stays until its write has ended");
        *progress = Progress::ended(result, flight);
    }

    /// Takes in what the ring has done.
    pub(super) fn poll_ring(&mut self, waker: &Waker, helpers: &Helpers) {
        for (flight, _, progress) in &mut self.flights {
            let Progress::InRing(write) = progress else { continue };
            *progress = match write.poll(waker) {
                Poll::Pending if !self.is_stopping => continue,
                Poll::Ready(Ok(written)) if written == flight.bytes.len => Progress::ended(Ok(()), flight),
                Poll::Ready(Err(error)) if !may_be_repeated(&error) => Progress::Ended(Err(error)),
                _ => {
                    helpers.write(flight.write.number, Blocking::Direct, flight.bytes.clone());
                    Progress::AtHelper
                }
            };
        }
    }

    /// From now on, the helper writes everything.
    pub(super) fn stop_using_ring(&mut self) {
        self.is_stopping = true;
    }

    /// Takes the first frame, if it is written.
    pub(super) fn take_written(&mut self) -> Option<Flight> {
        self.flights.pop_front_if(|(_, _, progress)| matches!(progress, Progress::Ended(Ok(())))).map(|(it, ..)| it)
    }

    /// Whether a write has failed, so that no later frame can count.
    pub(super) fn has_failed(&self) -> bool {
        self.flights.iter().any(|(_, _, progress)| matches!(progress, Progress::Ended(Err(_))))
    }

    /// Takes all frames once their writes have ended, if the first has found no space or no file. Returns that error too.
    ///
    /// # Panics
    /// If a write has failed for another reason.
    pub(super) fn take_failed(&mut self) -> Option<(Vec<Flight>, io::Error)> {
        for (flight, _, progress) in &self.flights {
            match progress {
                Progress::Ended(Err(error)) if !leaves_earlier_frames(error) => flight.bytes.file.give_up(error),
                Progress::Ended(_) => {}
                Progress::InRing(_) | Progress::AtHelper => return None,
            }
        }
        let (_, _, Progress::Ended(Err(error))) = self.flights.front()? else { return None };
        let error = io::Error::new(error.kind(), error.to_string());
        Some((self.flights.drain(..).map(|(flight, ..)| flight).collect(), error))
    }
}
