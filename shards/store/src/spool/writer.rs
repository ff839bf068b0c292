//! The thread `queen-spool`, which appends pushes to the newest file. Those that arrive during a sync share the next one.

use std::{
    fs::File,
    io, iter,
    os::unix::fs::FileExt as _,
    sync::{Arc, mpsc::Receiver},
    time::Duration,
};

use queen_contracts::{
    DurableUsage,
    spool::{BufferedIds, SpoolOutcome},
};
use queen_coop as coop;
use queen_model::encryption::Purpose;
use queen_runtime::LogLimit;
use queen_storage::random;

use super::{
    Shared, Shares, Unwritten,
    backlog::Tail,
    format::{FileName, Frame, HEAD_BYTES, PLAIN, SEALED, encode_push},
};

/// A group takes no more pushes once it has this size.
const GROUP_BYTES: usize = 4 << 20;

/// A file takes no more groups once it has this size, or an eighth of the limit. Space comes back file by file.
const FILE_BYTES: u64 = 16 << 20;
const FILES_MIN: u64 = 8;

/// The shortest time between two log lines about pushes that were not taken.
const COMPLAINT_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct Writer {
    shared: Arc<Shared>,
    /// What it leaves free on the disk.
    reserve_bytes: u64,
    last_number: u64,
    /// The file that it wrote to last. Files of earlier runs are never appended to, since a copy of one may exist. It is
    /// not kept open, or it would keep its space after the drain has removed it.
    appends_to: Option<FileName>,
    complaints: LogLimit,
}

/// Records that are synced together.
struct Group {
    name: FileName,
    offset: u64,
    bytes: Vec<u8>,
    messages: u64,
    shares: Shares,
}

impl Writer {
    pub(super) fn new(shared: Arc<Shared>, reserve_bytes: u64) -> Self {
        let last_number = shared.backlog.last_number();
        Self { shared, reserve_bytes, last_number, appends_to: None, complaints: LogLimit::per(COMPLAINT_INTERVAL) }
    }

    /// Writes until the sender is gone.
    pub(super) fn run(mut self, pushes: &Receiver<Unwritten>) {
        for first in pushes {
            self.write_group(iter::once(first).chain(pushes.try_iter()));
        }
    }

    fn write_group(&mut self, pushes: impl Iterator<Item = Unwritten>) {
        let tail = self.shared.backlog.begin_write();
        let mut group = self.begin_group(&tail);
        let free_bytes =
            self.shared.directory.free_bytes().map_or(u64::MAX, |free| free.saturating_sub(self.reserve_bytes));
        let mut outcomes = Vec::new();
        for push in pushes {
            outcomes.push(self.add(&mut group, push, tail.room_bytes, free_bytes));
            if group.bytes.len() >= GROUP_BYTES {
                break;
            }
        }
        let mut written = None;
        if !group.bytes.is_empty() {
            match self.sync(&group) {
                Ok(()) => written = Some((group.name, group.bytes.len() as u64, group.messages, group.shares)),
                Err(error) => outcomes.fill(SpoolOutcome::Full(format!("it cannot write to its disk: {error}").into())),
            }
        }
        self.complain(&outcomes);
        self.shared.backlog.end_write(written, outcomes);
    }

    fn begin_group(&self, tail: &Tail) -> Group {
        let file_bytes = FILE_BYTES.min(self.shared.bytes_max / FILES_MIN);
        let (name, offset) = match tail.file {
            Some((name, bytes)) if self.appends_to == Some(name) && bytes < file_bytes => (name, bytes),
            _ => {
                let id = u128::from_ne_bytes(random::bytes());
                (FileName { number: self.last_number + 1, store: tail.store, id }, 0)
            }
        };
        Group { name, offset, bytes: Vec::new(), messages: 0, shares: Shares::default() }
    }

    /// Adds a push to a group, if the limits and the disk have room for both.
    fn add(&self, group: &mut Group, unwritten: Unwritten, room_bytes: u64, free_bytes: u64) -> SpoolOutcome {
        let Unwritten { push, time_ms, tenant_bytes_max } = unwritten;
        let ids = BufferedIds { time_ms, random: u128::from_ne_bytes(random::bytes()) };
        let mut body = encode_push(&push, ids);
        // Only the database knows which queues are encrypted, so all are if there is a key.
        self.shared.keys.seal(Purpose::Spool, &mut body);
        let form = if self.shared.keys.present().is_some() { SEALED } else { PLAIN };
        let record_bytes = (HEAD_BYTES + body.len()) as u64;
        let needed_bytes = group.bytes.len() as u64 + record_bytes;
        if needed_bytes > room_bytes {
            let limit = self.shared.bytes_max;
            return SpoolOutcome::Full(format!("it would exceed QUEEN_SPOOL_MAX_BYTES, which is {limit}").into());
        }
        if needed_bytes > free_bytes {
            return SpoolOutcome::Full("its disk is full".into());
        }
        if let Some(limit) = tenant_bytes_max
            && self.shared.backlog.bytes_of(push.tenant) + group.shares.bytes_of(push.tenant) + record_bytes > limit
        {
            return SpoolOutcome::TenantFull(
                format!("it would exceed the tenant's maxSpoolBytes, which is {limit}").into(),
            );
        }
        group.shares.add(push.tenant, record_bytes);
        let messages = DurableUsage::of_messages(&push.parts).messages;
        let offset = group.offset + group.bytes.len() as u64;
        group.name.append(&mut group.bytes, offset, Frame { form, messages: messages as u32, body: &body });
        group.messages += messages;
        SpoolOutcome::Buffered(ids)
    }

    /// Writes a group. If that fails, its records are taken back, and the next group starts a new file.
    fn sync(&mut self, group: &Group) -> io::Result<()> {
        let (directory, is_new) = (&self.shared.directory, group.offset == 0);
        self.appends_to = None;
        let file = if is_new { directory.create(group.name) } else { directory.reopen(group.name) };
        let write = |file: &File| {
            for (offset, step) in (group.offset..).step_by(coop::STEP_BYTES).zip(group.bytes.chunks(coop::STEP_BYTES)) {
                file.write_all_at(step, offset)?;
                coop::spend_bytes(step.len());
            }
            file.sync_data()
        };
        let written = file.and_then(|file| {
            write(&file).inspect_err(|_| {
                // Records that stay are drained after a restart. Like any 503, this one does not rule that out.
                let _best_effort = file.set_len(group.offset).and_then(|()| file.sync_data());
            })
        });
        match written {
            Ok(()) => (self.appends_to, self.last_number) = (Some(group.name), group.name.number),
            Err(_) if is_new => drop(directory.remove(group.name)),
            Err(_) => {}
        }
        written
    }

    fn complain(&mut self, outcomes: &[SpoolOutcome]) {
        if let Some(SpoolOutcome::Full(why)) = outcomes.last()
            && self.complaints.admits()
        {
            tracing::error!(directory = ?self.shared.directory.path(), "spool: pushes get 503, because {why}");
        }
    }
}
