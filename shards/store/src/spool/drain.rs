//! The thread `queen-drain`, which stores the spool's pushes in the database, oldest first, and removes their files.
//!
//! A round reads some records, and commits one transaction for each tenant among them. After a failure the rounds get
//! smaller, until the record that the database refuses is alone in one. Such a record is set aside, as is a damaged one.

use std::{
    io,
    ops::Range,
    sync::Arc,
    time::{Duration, Instant},
};

use hashbrown::{HashMap, HashSet};
use queen_contracts::DurableUsage;
use queen_ids::TenantId;
use queen_model::{
    encryption::{OpenError, Purpose},
    request::{PushPart, PushRequest},
};
use queen_runtime::LogLimit;

use super::{
    ROUND_BYTES, Shared,
    backlog::Task,
    batch::Batch,
    format::{FileName, Frame, Item, PLAIN, SEALED, decode_push},
    pieces,
    positions::{DrainError, Positions, TENANTS_MAX},
    seals,
};

/// A round takes no more pushes once it has this many messages, or this many partitions.
const MESSAGES_MAX: u64 = 20_000;
const PARTITIONS_MAX: usize = 2_000;

/// A push that is spooled may have to wait until the disk has taken a round. So for this long after one, rounds are smaller.
/// They still take several times what has arrived meanwhile.
const ACTIVE: Duration = Duration::from_secs(2);
const ROUND_BYTES_MIN: u64 = 256 << 10;
const ROUND_OVER_ARRIVED: u64 = 8;

/// How often the database has to refuse a push before it is set aside.
const REFUSALS_MAX: u32 = 5;

/// The pause after a failure doubles from the first to the second.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// After this many failures in a row, the drain counts as stalled. Their pauses take some five seconds.
const STALLED_AFTER_FAILURES: u32 = 12;

pub(super) struct Drain {
    shared: Arc<Shared>,
    positions: Positions,
    /// Files for another database. They stay where they are, for a broker that has it.
    foreign: Vec<FileName>,
    /// The maximum number of pushes in the next round.
    pushes_max: usize,
    /// The size at which the present round ends, and until when more pushes are expected.
    round_bytes: u64,
    active_until: Instant,
    /// Failures in a row, and refusals in a row of a single push.
    failures: u32,
    refusals: u32,
    complaints: LogLimit,
}

/// A record that was read.
struct Entry {
    place: Range<u64>,
    messages: u32,
    push: PushRequest,
}

/// The pushes of a round.
#[derive(Default)]
struct Round {
    batches: HashMap<TenantId, Batch>,
    /// How many records it covers, where they end, and their messages.
    pushes: usize,
    end: u64,
    messages: u64,
    /// The messages among them that are not stored yet.
    new_messages: u64,
}

impl From<io::Error> for DrainError {
    fn from(error: io::Error) -> Self {
        Self::Failed(format!("its disk: {error}"))
    }
}

impl Drain {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        let positions = Positions::new(Arc::clone(&shared));
        let pushes_max = MESSAGES_MAX as usize;
        Self {
            shared,
            positions,
            foreign: Vec::new(),
            pushes_max,
            round_bytes: ROUND_BYTES,
            active_until: Instant::now(),
            failures: 0,
            refusals: 0,
            complaints: LogLimit::default(),
        }
    }

    /// Drains until the spool stops.
    pub(super) fn run(mut self) {
        let store = loop {
            match self.positions.store_id() {
                Ok(store) => break store,
                Err(_) if !self.shared.backlog.pause(PAUSE_MAX) => return,
                Err(drain_error) => tracing::debug!("spool: cannot read the id of the database: {drain_error:?}"),
            }
        };
        self.bind(store);
        while let Some(task) = self.shared.backlog.next_task() {
            let outcome = match task {
                Task::Drain(file, rest) => self.drain(file, rest),
                Task::Remove(file) => self.remove(file),
                Task::Recount => Ok(()),
            };
            match outcome {
                Ok(()) => self.succeeded(),
                Err(DrainError::Stopped) => return,
                Err(DrainError::Failed(why) | DrainError::Refused(why)) => self.failed(&why),
            }
            self.recount();
        }
    }

    fn bind(&mut self, store: u64) {
        self.foreign = self.shared.backlog.bind(store);
        for &file in &self.foreign {
            let (path, renamed) = (self.shared.directory.path_of(file), FileName { store, ..file });
            tracing::error!(
                "spool: {path:?} has pushes for another database, and is left alone. Start the broker with that \
                 database. To store them in this one, rename the file to {renamed} and restart"
            );
        }
        self.recount();
    }

    fn recount(&self) {
        let measured = self.shared.directory.measure_failed(&self.foreign);
        self.shared.backlog.note(|status| (status.failed_files, status.failed_bytes) = measured);
    }

    fn succeeded(&mut self) {
        if std::mem::take(&mut self.failures) >= STALLED_AFTER_FAILURES {
            self.complaints.reset();
            tracing::info!("spool: draining again");
            self.shared.backlog.note(|status| status.is_stalled = false);
        }
    }

    fn failed(&mut self, why: &str) {
        self.failures = self.failures.saturating_add(1);
        if self.failures >= STALLED_AFTER_FAILURES && self.complaints.admits() {
            tracing::error!("spool: cannot drain, and keeps trying: {why}");
            self.shared.backlog.note(|status| status.is_stalled = true);
        }
        self.shared.backlog.pause(PAUSE_MAX.min(PAUSE_MIN * (1 << (self.failures - 1).min(10))));
    }

    fn remove(&mut self, file: FileName) -> Result<(), DrainError> {
        let removed = self.shared.directory.remove(file);
        if let Err(error) = &removed {
            tracing::warn!("spool: cannot remove {file}, whose pushes are stored: {error}");
        }
        self.positions.retire(file, removed.is_ok())
    }

    /// One round.
    fn drain(&mut self, file: FileName, rest: Range<u64>) -> Result<(), DrainError> {
        self.size_round();
        let bytes = self.read(file, &rest)?;
        let entries = self.decode(file, &bytes, rest.start)?;
        let Some(first) = entries.first() else { return self.set_damage_aside(file, &bytes, rest.start) };
        drop(bytes);
        let (first_place, first_tenant) = (first.place.clone(), first.push.tenant);
        let tenants: HashSet<_> = entries.iter().map(|entry| entry.push.tenant).collect();
        if self.positions.load(file, tenants.into_iter().collect())? {
            tracing::warn!("spool: the database has lost commits, so {file} is drained again from where it stands now");
            self.shared.backlog.rewind();
            return Ok(());
        }
        let Round { batches, pushes, end, messages, new_messages } = self.join(entries)?;
        let mut parts: Vec<_> = batches.into_iter().map(|(tenant, batch)| (tenant, batch.into_parts())).collect();
        let committed = match parts.pop_if(|_| pushes == 1 && end - first_place.start > pieces::LARGE_BYTES) {
            Some((tenant, parts)) => pieces::commit(&mut self.positions, file, &first_place, tenant, parts),
            None => self.positions.commit(file, parts, end),
        };
        match committed {
            Ok(()) => {
                (self.pushes_max, self.refusals) = ((self.pushes_max * 2).min(MESSAGES_MAX as usize), 0);
                self.shared.backlog.note(|status| status.drained_total += new_messages);
                self.shared.backlog.advance(end, messages);
                Ok(())
            }
            Err(DrainError::Refused(_)) if pushes > 1 => {
                self.pushes_max = pushes / 2;
                Ok(())
            }
            Err(DrainError::Refused(why)) if self.refusals + 1 >= REFUSALS_MAX || seals::is_for_a_key(&why) => {
                self.set_refused_aside(file, first_place, first_tenant, &why)
            }
            Err(drain_error) => {
                self.pushes_max = pushes.div_ceil(2);
                self.refusals += u32::from(matches!(drain_error, DrainError::Refused(_)));
                Err(drain_error)
            }
        }
    }

    fn size_round(&mut self) {
        let (arrived_bytes, now) = (self.shared.backlog.take_arrived_bytes(), Instant::now());
        if arrived_bytes > 0 {
            self.active_until = now + ACTIVE;
        }
        let least = if now < self.active_until { ROUND_BYTES_MIN } else { ROUND_BYTES };
        self.round_bytes = (ROUND_OVER_ARRIVED * arrived_bytes).clamp(least, ROUND_BYTES);
    }

    /// Reads enough for a round. The first item is complete.
    fn read(&self, file: FileName, rest: &Range<u64>) -> io::Result<Vec<u8>> {
        let (directory, all_bytes) = (&self.shared.directory, rest.end - rest.start);
        let smaller = (self.round_bytes < ROUND_BYTES).then_some(self.round_bytes);
        for wanted in smaller.into_iter().chain([ROUND_BYTES]) {
            let bytes = directory.read(file, rest.start, all_bytes.min(wanted))?;
            if all_bytes <= wanted || matches!(file.items(&bytes, rest.start).next(), Some((_, Item::Intact(_)))) {
                return Ok(bytes);
            }
        }
        pieces::check_copy(all_bytes as usize).map_err(io::Error::other)?;
        directory.read(file, rest.start, all_bytes)
    }

    /// The records of a round. They end before one that cannot be read, which so becomes the first of the next round.
    fn decode(&self, file: FileName, bytes: &[u8], offset: u64) -> Result<Vec<Entry>, DrainError> {
        let (mut entries, mut tenants, mut messages) = (Vec::new(), HashSet::new(), 0);
        let mut partitions = HashSet::new();
        for (place, item) in file.items(bytes, offset).take(self.pushes_max) {
            let Item::Intact(frame) = item else { break };
            let push = match self.open(frame) {
                Ok(Some(push)) => push,
                Err(why) if entries.is_empty() => return Err(DrainError::Failed(format!("{file}: {why}"))),
                Ok(None) | Err(_) => break,
            };
            queen_coop::spend(push.parts.len());
            tenants.insert(push.tenant);
            partitions.extend(push.parts.iter().map(|part| (Arc::clone(&part.queue), Arc::clone(&part.partition))));
            messages += u64::from(frame.messages);
            let is_large = place.end - offset >= self.round_bytes || messages >= MESSAGES_MAX;
            entries.push(Entry { place, messages: frame.messages, push });
            if is_large || partitions.len() >= PARTITIONS_MAX || tenants.len() == TENANTS_MAX {
                break;
            }
        }
        Ok(entries)
    }

    /// The push in a record; `None` if it is damaged. An error means that another key, another broker or more memory can read it.
    fn open(&self, frame: Frame<'_>) -> Result<Option<PushRequest>, String> {
        pieces::check_copy(frame.body.len())?;
        match frame.form {
            PLAIN => Ok(decode_push(frame.body)),
            SEALED => {
                let mut body = frame.body.to_vec();
                match self.shared.keys.open(Purpose::Spool, &mut body) {
                    Ok(Some(_)) => pieces::check_copy(body.len()).map(|()| decode_push(&body).map(seals::as_encrypted)),
                    Ok(None) | Err(OpenError::Damaged) => Ok(None),
                    Err(OpenError::Missing(key)) => Err(key.to_string()),
                }
            }
            form => Err(format!("a newer broker has written a record of form {form}: start that broker again")),
        }
    }

    /// Joins the pushes that are not stored yet.
    fn join(&self, entries: Vec<Entry>) -> Result<Round, DrainError> {
        let mut round = Round::default();
        let mut windows_ms = HashMap::new();
        for Entry { place, messages, push: PushRequest { tenant, parts } } in entries {
            let batch = round.batches.entry(tenant).or_default();
            if place.start >= self.positions.of(tenant) {
                if !self.may_join(batch, tenant, &parts, &mut windows_ms)? {
                    break;
                }
                round.new_messages += DurableUsage::of_messages(&parts).messages;
                parts.into_iter().for_each(|part| batch.add(part));
            }
            (round.pushes, round.end) = (round.pushes + 1, place.end);
            round.messages += u64::from(messages);
        }
        Ok(round)
    }

    /// Within one push, a transaction id counts once. So a push that repeats one of an earlier push may only be joined with
    /// that if the queue would drop it anyway. `windows_ms` remembers the queues' deduplication windows.
    fn may_join(
        &self,
        batch: &Batch,
        tenant: TenantId,
        parts: &[PushPart],
        windows_ms: &mut HashMap<(TenantId, Arc<str>), u64>,
    ) -> Result<bool, DrainError> {
        for (part, after_ms) in parts.iter().filter_map(|part| Some((part, batch.repeats_after_ms(part)?))) {
            let queue = (tenant, Arc::clone(&part.queue));
            let window_ms = match windows_ms.get(&queue) {
                Some(&known_ms) => known_ms,
                None => *windows_ms.entry(queue).or_insert(self.positions.dedup_window_ms(tenant, &part.queue)?),
            };
            if after_ms >= window_ms {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Copies the first item of `bytes` to `failed/`, and goes on behind it.
    fn set_damage_aside(&self, file: FileName, bytes: &[u8], offset: u64) -> Result<(), DrainError> {
        let (place, item) = file.items(bytes, offset).next().expect("something was left to read");
        let damaged = &bytes[..(place.end - offset) as usize];
        let path = self.shared.directory.set_aside(&format!("{file}.{offset}.damaged"), damaged)?;
        tracing::error!(%file, offset, bytes = damaged.len(), "spool: a damaged record is set aside in {path:?}; its push is not stored");
        let messages = match item {
            Item::Intact(Frame { messages, .. }) | Item::Damaged { messages } => messages,
            Item::Torn => 0,
        };
        self.recount();
        self.shared.backlog.note(|status| status.damaged_total += 1);
        self.shared.backlog.advance(place.end, messages.into());
        Ok(())
    }

    /// Makes a file of its own for a push in `failed/`, which an operator can move back, and goes on behind it.
    fn set_refused_aside(
        &mut self,
        file: FileName,
        place: Range<u64>,
        tenant: TenantId,
        why: &str,
    ) -> Result<(), DrainError> {
        // The push is only to blame if the database takes the position without it.
        self.positions.load(file, vec![tenant])?;
        self.positions.commit(file, vec![(tenant, Vec::new())], place.start)?;
        let bytes = self.shared.directory.read(file, place.start, place.end - place.start)?;
        let Some((_, Item::Intact(frame))) = file.items(&bytes, place.start).next() else {
            return Err(DrainError::Failed(format!("{file} has changed")));
        };
        let (name, mut record) = (file.of_record(place.start), Vec::new());
        name.append(&mut record, 0, frame);
        let path = self.shared.directory.set_aside(&seals::name_aside(name, why), &record)?;
        self.positions.commit(file, vec![(tenant, Vec::new())], place.end)?;
        tracing::error!(%tenant, messages = frame.messages, "spool: a push is set aside in {path:?}, because the database refuses it: {why}");
        self.refusals = 0;
        self.recount();
        self.shared.backlog.note(|status| status.refused_total += 1);
        self.shared.backlog.advance(place.end, frame.messages.into());
        Ok(())
    }
}
