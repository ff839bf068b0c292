//! The journal: with the store feature `journal`, a batch is committed as a [frame] in a file of bodies, and SQLite is its index.
//!
//! ```text
//! batch ─► guards ─► frame ─► ring ─► answer ─► unapplied ─► queen-write applies it within 50 ms
//!             └─ a conflict, or no file ─► SQL, as all other writes
//! ```
//!
//! **The frame is the commit point.** Three rules keep it and the database in one order:
//!
//! - Each transaction first applies the frames that have been answered, and each read waits for that at a [`Fence`].
//! - A frame and a write in SQL with a row in common are never under way together. They keep the order in which they came.
//! - A write in SQL is synced before any frame that depends on it, and no row names a byte that is not synced.
//!
//! | part | has |
//! |---|---|
//! | this file | which way each job goes. It runs on the store role's thread |
//! | `waiting` | the order of the jobs |
//! | `guards` | the rows that batches expect |
//! | `frame`, `fields`, `buffer` | the stored form, and its memory |
//! | `writing`, `helpers` | the frames under way, and the threads that help with them |
//! | `files`, `file`, `length` | the open file and the next, and how a truncated one is recognized |
//! | `unapplied`, `applier`, `rows` | the way from the answer into the database |
//! | `replay` | the same after a crash, and in a backup |

pub(crate) mod applier;
mod buffer;
mod fields;
mod file;
mod files;
pub mod frame;
mod guards;
mod helpers;
pub(crate) mod length;
pub(crate) mod replay;
pub(crate) mod rows;
pub(crate) mod unapplied;
mod waiting;
mod writing;

use std::{
    io, mem,
    path::Path,
    sync::Arc,
    task::{Context, Poll, Waker},
    thread,
    time::{Duration, Instant},
};

use futures_channel::mpsc::{UnboundedReceiver, unbounded};
use futures_util::StreamExt;
use queen_contracts::queries::Output;
use queen_model::{
    encryption::KeyRing,
    small_write,
    store::{Committed, Done, Work},
};
use queen_storage::{job::Job, outcomes::Outcomes};
use rusqlite::Connection;

use self::{
    buffer::{Buffer, HugeBuffers},
    file::JournalFile,
    files::{Files, FrameSpace},
    frame::{FRAME_BYTES_MAX, Header},
    guards::{Guards, Loaded, Scope, Verdict},
    helpers::{Helpers, Packing, batch_of, is_light},
    unapplied::{Fence, LEFT_TO_SMALL, UNAPPLIED_MAX, Unapplied},
    waiting::{Behind, Candidate, Stage, Ticket, Waiting},
    writing::{Flight, Spot, Writing},
};
use crate::{
    bodies::{appender::Appender, supply::SHARING_TIME},
    clock::Clock,
    disk::{disk_space::Growth, steps::SYNC_BYTES},
    error::SqliteError,
    threads::{
        write::Write,
        writer::{Order, Writer},
    },
};

/// A larger batch goes through SQL. The rest of the largest frame is for padding.
const BATCH_BYTES_MAX: u64 = FRAME_BYTES_MAX - (1 << 20);

/// What other threads tell the journal. Most of it is about the job with this number.
#[derive(Debug)]
enum Event {
    Packed(Candidate),
    Loaded(u64, Loaded),
    Written(u64, io::Result<()>),
    /// The job has gone through SQL, and its outcome is delivered.
    Ended(u64),
    Made(io::Result<JournalFile>),
    /// The database says that a file without space ends before the frame that has failed.
    CutShort,
    Seal,
    /// Something in [`Unapplied`] has changed.
    Changed,
}

/// Goes with a job through SQL, and tells the journal when that has ended.
#[derive(Debug)]
pub(crate) struct Receipt(u64, Arc<Unapplied>);

impl Drop for Receipt {
    fn drop(&mut self) {
        self.1.tell(Event::Ended(self.0));
    }
}

/// The way of all writes into the embedded store. Dropping it finishes them.
pub(crate) struct Journal {
    waiting: Waiting,
    writing: Writing,
    guards: Guards,
    files: Files,
    packing: Packing,
    /// When a small commit last came.
    small_at: Option<Instant>,
    is_seal_due: bool,
    is_cutting_short: bool,
    events: UnboundedReceiver<Event>,
    waker: Waker,
    clock: Arc<Clock>,
    outcomes: Arc<Outcomes>,
    fence: Fence,
    helpers: Helpers,
    appender: Appender,
}

/// The journal before the store's threads run.
pub(crate) struct JournalInit {
    pub(crate) unapplied: Arc<Unapplied>,
    events: UnboundedReceiver<Event>,
}

impl JournalInit {
    /// For a database that has all frames.
    pub(crate) fn new(connection: &Connection) -> rusqlite::Result<Self> {
        let (sender, events) = unbounded();
        Ok(Self { unapplied: Arc::new(Unapplied::new(rows::numbers(connection)?, sender)), events })
    }

    pub(crate) fn start(
        self,
        database: &Path,
        fence: Fence,
        appender: Appender,
        keys: &KeyRing,
        clock: Arc<Clock>,
        outcomes: Arc<Outcomes>,
    ) -> Result<Journal, SqliteError> {
        let buffers = HugeBuffers::new(appender.status().options.keeps_buffers);
        Ok(Journal {
            waiting: Waiting::default(),
            writing: Writing::default(),
            guards: Guards::default(),
            helpers: Helpers::start(database, keys, buffers, &self.unapplied)?,
            files: Files::new(Arc::clone(appender.status()), Arc::clone(appender.spares()), self.unapplied),
            packing: Packing::new(keys),
            small_at: None,
            is_seal_due: false,
            is_cutting_short: false,
            events: self.events,
            waker: Waker::noop().clone(),
            clock,
            outcomes,
            fence,
            appender,
        })
    }
}

impl Journal {
    /// Starts a job that writes. It goes on as the journal is [polled](Self::poll).
    pub(crate) fn start(&mut self, number: u64, job: Job) {
        let (scope, write) = (Scope::of(&job), Box::new(Write::new(number, job)));
        let Some(scope) = scope else { return self.send(*write) };
        let may_be_frame = matches!(write.job, Job::Log(Work::Commit(_)))
            && !scope.has_repeats()
            && write.appended_bytes() <= BATCH_BYTES_MAX;
        self.waiting
            .push(Ticket::new(&write, scope), if may_be_frame { Stage::New(write) } else { Stage::ForSql(write) });
        self.advance();
    }

    /// Does all that can be done now, and has this task woken when there is more.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) {
        self.waker.clone_from(cx.waker());
        while let Poll::Ready(Some(event)) = self.events.poll_next_unpin(cx) {
            self.on_event(event);
        }
        self.advance();
    }

    pub(crate) fn appender(&self) -> &Appender {
        &self.appender
    }

    fn on_event(&mut self, event: Event) {
        match event {
            Event::Packed(candidate) => self.waiting.change(candidate.write.number, |_| Stage::Packed(candidate)),
            Event::Loaded(number, rows) => {
                self.guards.insert(rows);
                self.waiting.change(number, |stage| match stage {
                    Stage::Loading(candidate) => Stage::Packed(Candidate { is_loaded: true, ..candidate }),
                    other => other,
                });
            }
            Event::Written(number, result) => self.writing.written(number, result),
            Event::Ended(number) => self.waiting.ended_in_sql(number),
            Event::Made(file) => {
                self.files.made(file);
                if self.files.has_next() {
                    self.appender.keep_spare();
                }
            }
            Event::CutShort => self.is_cutting_short = false,
            Event::Seal => self.is_seal_due = true,
            Event::Changed => {}
        }
    }

    /// Takes each job as far as it can go.
    fn advance(&mut self) {
        self.finish_frames();
        let mut index = 0;
        while !self.is_cutting_short
            && !self.writing.has_failed()
            && let Some((ticket, mut stage, behind)) = self.waiting.take(index)
        {
            if let Stage::New(write) = stage {
                stage = self.pack(write);
            }
            let stage = match stage {
                Stage::Packed(candidate) if behind == Behind::Nothing => match self.place(candidate) {
                    Ok((candidate, spot)) => {
                        self.start_frame(ticket, candidate, spot);
                        continue;
                    }
                    Err(stage) => stage,
                },
                other => other,
            };
            match stage {
                Stage::ForSql(write) if behind != Behind::Waiting && !ticket.follows(self.writing.tickets()) => {
                    self.start_in_sql(ticket, *write);
                }
                stage => {
                    self.waiting.put_back(index, ticket, stage);
                    index += 1;
                }
            }
        }
    }

    /// Answers the frames that are written, and seals files once none is under way.
    fn finish_frames(&mut self) {
        self.writing.poll_ring(&self.waker, &self.helpers);
        let Fence { unapplied, writer } = &self.fence;
        while let Some(Flight { ticket, committed, frame, is_synced, .. }) = self.writing.take_written() {
            let number = frame.placed.header.number;
            if unapplied.push(frame, is_synced) {
                let _sent = writer.send(Order::Apply(None));
            }
            if unapplied.synced() + 1 == number {
                self.helpers.watch_cached();
            }
            self.outcomes.deliver([(ticket.number, Ok(Output::of::<Work>(Done::Committed(committed))))]);
        }
        if let Some((flights, error)) = self.writing.take_failed() {
            self.cut_short(flights, &error);
        }
        if self.writing.is_idle() && (mem::take(&mut self.is_seal_due) || !self.fence.unapplied.is_open()) {
            self.files.seal_all();
        }
    }

    /// Packs a batch, or has it packed. That takes the block size of a file.
    fn pack(&mut self, mut write: Box<Write>) -> Stage {
        let block_bytes = match self.files.room_for(0, self.writing.is_idle()) {
            FrameSpace::At(file, _) => file.block_bytes,
            FrameSpace::Soon => return Stage::New(write),
            FrameSpace::None => return Stage::ForSql(write),
        };
        if is_light(&mut write) {
            return Stage::Packed(self.packing.pack(write, block_bytes, Buffer::new));
        }
        self.helpers.pack(write, block_bytes);
        Stage::Packing
    }

    /// Finds the place of a batch that is next for its rows, or else its stage.
    fn place(&mut self, mut candidate: Candidate) -> Result<(Candidate, Spot), Stage> {
        let (unapplied, number, own) = (&self.fence.unapplied, candidate.write.number, candidate.packed.load());
        let batch = batch_of(&mut candidate.write);
        let is_bulk = own.bytes > small_write::FRAME_BYTES_MAX;
        let load_max = if is_bulk { UNAPPLIED_MAX - LEFT_TO_SMALL } else { UNAPPLIED_MAX };
        let makes_way = is_bulk && self.small_at.is_some_and(|at| at.elapsed() < SHARING_TIME);
        // Beside small commits, the files' thread syncs a large batch in steps, and they pass it.
        let bytes_max = if makes_way { SYNC_BYTES } else { BATCH_BYTES_MAX };
        let wastes_space = !is_bulk && !batch.may_be_cached && !self.files.has_room_for_padding();
        if !unapplied.is_open() || own.bytes > bytes_max || own.exceeds(load_max) || wastes_space {
            return Err(Stage::ForSql(candidate.write));
        }
        match self.guards.check(batch) {
            Verdict::Fits => {}
            Verdict::Lacks(rows) if !candidate.is_loaded => {
                self.helpers.load(number, rows);
                return Err(Stage::Loading(candidate));
            }
            Verdict::Lacks(_) | Verdict::Conflict => return Err(Stage::ForSql(candidate.write)),
        }
        let under_way = self.writing.load() + own;
        if makes_way && under_way.bytes > SYNC_BYTES
            || (under_way + unapplied.load()).exceeds(load_max)
            || self.is_seal_due
        {
            return Err(Stage::Packed(candidate));
        }
        let spot = match self.files.room_for(own.bytes, self.writing.is_idle()) {
            FrameSpace::At(file, at) => self.writing.spot(file, at, own.bytes, batch.may_be_cached, unapplied.synced()),
            FrameSpace::Soon => None,
            FrameSpace::None => return Err(Stage::ForSql(candidate.write)),
        };
        match spot {
            Some(spot) => Ok((candidate, spot)),
            None => Err(Stage::Packed(candidate)),
        }
    }

    fn start_frame(&mut self, ticket: Ticket, Candidate { mut write, packed, .. }: Candidate, spot: Spot) {
        // Comparing rows is not cheap.
        debug_assert!(!ticket.follows(self.waiting.in_sql()), "a frame waits for writes in SQL to its rows");
        assert!(!self.is_cutting_short, "no frame starts while a replay could find one that has failed");
        let (batch, unapplied, hold) = (batch_of(&mut write), &self.fence.unapplied, self.clock.hold());
        let (number, now_us) = (unapplied.answered() + self.writing.tickets().len() as u64 + 1, hold.now_us());
        let stamps = self.guards.advance(batch, number, now_us);
        assert!(stamps.iter().all(Option::is_some), "each append of a frame has its guard");
        let committed = Committed { now_us, stamps, moved: Vec::new(), cursors: vec![true; batch.cursors.len()] };
        self.guards.evict(unapplied.applied());
        if packed.load().bytes <= small_write::FRAME_BYTES_MAX {
            self.small_at = Some(Instant::now());
            self.appender.status().note_small_commit();
        }
        let header =
            Header { number, synced: unapplied.synced(), commit: unapplied.last_commit(), now_us, ..Header::default() };
        let (frame, bytes) = spot.take(packed, header, hold);
        self.files.set_end(frame.placed.end());
        let is_synced = !batch.may_be_cached;
        self.writing.start(Flight { ticket, write, committed, frame, bytes, is_synced }, spot.way, &self.helpers);
        self.finish_frames();
    }

    fn start_in_sql(&mut self, ticket: Ticket, mut write: Write) {
        debug_assert!(!ticket.follows(self.writing.tickets()), "a write in SQL waits for frames with its rows");
        self.guards.forget(&ticket.scope);
        self.waiting.started_in_sql(ticket);
        write.receipt = Some(Receipt(write.number, Arc::clone(&self.fence.unapplied)));
        self.send(write);
    }

    fn send(&self, mut write: Write) {
        write.urgency = (!write.is_maintenance()).then(|| self.appender.status().steps.urgency());
        if let Some(small) = self.appender.offer(write) {
            let _sent = self.fence.writer.send(Order::Write(small));
        }
    }

    /// Sends these frames' batches through SQL, after the first could not be written. Some of the frames may have reached the
    /// file anyway. So the database first records that the file ends before them, or a replay would find them too.
    fn cut_short(&mut self, flights: Vec<Flight>, error: &io::Error) {
        let (file, unapplied) = (Arc::clone(&flights[0].frame.file), Arc::clone(&self.fence.unapplied));
        self.files.set_end(flights[0].frame.placed.at);
        self.files.pause(error);
        for Flight { ticket, write, .. } in flights.into_iter().rev() {
            self.waiting.push_front(ticket, Stage::ForSql(write));
        }
        self.is_cutting_short = true;
        let end = move |writer: &mut Writer| {
            if let Err(error) = writer.transact(Growth::Freeing, |connection| rows::end_file(connection, file.number)) {
                file.give_up(&error);
            }
            unapplied.tell(Event::CutShort);
        };
        let _sent = self.fence.writer.send(Order::Task(Box::new(end)));
        self.files.seal_all();
    }
}

impl Drop for Journal {
    fn drop(&mut self) {
        self.writing.stop_using_ring();
        while !thread::panicking() {
            self.poll(&mut Context::from_waker(Waker::noop()));
            if self.waiting.is_empty() && self.writing.is_idle() && !self.files.is_ordered() {
                return self.files.seal_all();
            }
            thread::sleep(Duration::from_micros(200));
        }
    }
}
