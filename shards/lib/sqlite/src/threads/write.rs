//! A job on its way to the writing thread, and what it does in the transaction there.

use queen_contracts::queries::Output;
use queen_model::{
    encryption::KeyRing,
    store::{Admin, AdminOutcome, Append, Done, Work},
    stored::{Packer, StoredBody},
};
use queen_storage::{encryption::payloads::Writes, job::Job};
use rusqlite::{Result, Transaction};

use super::steps::{Steps, Urgency};
use crate::{
    bodies::file::FileExtent,
    journal::Receipt,
    queries::{File, admin, at_once, bundles, commit, create, reclaim},
};

/// A job that writes.
#[derive(Debug)]
pub(crate) struct Write {
    pub(crate) number: u64,
    pub(crate) job: Job,
    /// For each of its [appends](Self::appends), where the body lies if that is in a file. Empty if none is.
    pub(crate) places: Vec<Option<FileExtent>>,
    /// Whether the bodies that go into rows are compressed already, as far as that pays.
    is_compressed: bool,
    pub(crate) urgency: Option<Urgency>,
    pub(crate) receipt: Option<Receipt>,
}

impl Write {
    pub(crate) fn new(number: u64, job: Job) -> Self {
        Self { number, job, places: Vec::new(), is_compressed: false, urgency: None, receipt: None }
    }

    /// Whether no client waits for it.
    pub(crate) fn is_maintenance(&self) -> bool {
        matches!(
            self.job,
            Job::Log(Work::Admin(Admin::Retain(_) | Admin::Trim(_) | Admin::Reclaim { .. } | Admin::Prune { .. }))
        )
    }

    /// The segments that it appends, in the order in which they are written.
    pub(crate) fn appends(&self) -> impl Iterator<Item = &Append> {
        let (of_batch, bundles): (&[_], &[_]) = match &self.job {
            Job::Log(Work::Commit(batch)) => (&batch.appends, &[]),
            Job::Log(Work::Bundles(bundles)) => (&[], bundles),
            _ => (&[], &[]),
        };
        of_batch.iter().chain(bundles.iter().flat_map(|bundle| &bundle.appends))
    }

    /// Their bodies.
    pub(crate) fn bodies_mut(&mut self) -> impl Iterator<Item = &mut StoredBody> {
        let (of_batch, bundles): (&mut [_], &mut [_]) = match &mut self.job {
            Job::Log(Work::Commit(batch)) => (&mut batch.appends, &mut []),
            Job::Log(Work::Bundles(bundles)) => (&mut [], bundles),
            _ => (&mut [], &mut []),
        };
        let appends = of_batch.iter_mut().chain(bundles.iter_mut().flat_map(|bundle| &mut bundle.appends));
        appends.map(|append| &mut append.data)
    }

    /// Compresses the bodies that `is_due` selects, and settles that the others stay as they are.
    pub(crate) fn compress(&mut self, packer: &mut Packer, is_due: impl Fn(&StoredBody) -> bool) {
        self.bodies_mut().filter(|body| is_due(body)).for_each(|body| packer.compress(body));
        self.is_compressed = true;
    }

    /// Compresses all bodies, unless that is settled.
    pub(crate) fn compress_once(&mut self, packer: &mut Packer) {
        if !self.is_compressed {
            self.compress(packer, |_| true);
        }
    }

    /// Encrypts the payloads that are marked for that. Bodies cannot be compressed afterwards.
    pub(crate) fn seal(&mut self, keys: &KeyRing) {
        if let Job::Log(work) = &mut self.job {
            Writes::of(work).seal(keys);
        }
    }

    /// The size of the bodies and values that it adds to the store.
    pub(crate) fn appended_bytes(&self) -> u64 {
        let values = if let Job::Log(Work::Bundles(bundles)) = &self.job { bundles::value_bytes(bundles) } else { 0 };
        values + self.appends().map(|append| append.data.len() as u64).sum::<u64>()
    }

    /// The part of that which goes into the database.
    pub(crate) fn inline_bytes(&self) -> u64 {
        self.appended_bytes() - self.places.iter().flatten().map(|place| place.bytes).sum::<u64>()
    }

    /// Runs the job, in a transaction that appends this many bytes in all.
    pub(crate) fn run(
        &self,
        transaction: &mut Transaction<'_>,
        steps: &Steps,
        appended_bytes: u64,
        now_us: i64,
    ) -> Result<Output> {
        let places = &self.places[..];
        Ok(Output::of::<Work>(match &self.job {
            Job::Log(Work::Commit(batch)) => Done::Committed(commit::commit(transaction, batch, places, now_us)?),
            Job::Log(Work::Bundles(all)) => Done::Bundled(bundles::commit(transaction, all, places, now_us)?),
            Job::Log(Work::Create(creates)) => {
                let created = creates.iter().map(|create| create::create(transaction, create, now_us));
                Done::Created(created.collect::<Result<_>>()?)
            }
            Job::Log(Work::Admin(Admin::Retain(first))) => Done::Admin(steps.retain(transaction, first, now_us)?),
            Job::Log(Work::Admin(Admin::Reclaim { limit })) => {
                let more = steps.take(*limit, |rows| reclaim::reclaim(transaction, rows, appended_bytes))?;
                Done::Admin(AdminOutcome::Reclaimed { more })
            }
            Job::Log(Work::Admin(job)) => Done::Admin(admin::admin(transaction, job, appended_bytes, now_us)?),
            Job::Write(write) => return at_once(write.run(&File { connection: transaction, now_us })),
            _ => unreachable!("other threads run the jobs that are no writes"),
        }))
    }
}
