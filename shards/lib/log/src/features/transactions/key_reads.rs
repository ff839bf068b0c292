//! Reads keys for transactions. The reads of many share one job.

use std::collections::VecDeque;

use queen_model::{
    key::KeyName,
    store::{Load, Loaded, StoreFailure, Work},
};

use crate::{
    Log,
    ops::{
        jobs::Job,
        operations::{OpKey, Wait},
    },
};

/// Maximum number of keys that one job reads, and number of such jobs at the same time.
const KEYS_PER_JOB: usize = 1000;
const KEY_JOBS_MAX: usize = 2;

/// The reads of keys that have not started, and the number of jobs in flight.
#[derive(Debug, Default)]
pub(crate) struct KeyReads {
    waiting: VecDeque<(OpKey, Vec<KeyName>)>,
    jobs: usize,
}

impl<T: Copy> Log<T> {
    /// Reads keys for an operation, which waits for them.
    pub(crate) fn read_keys(&mut self, key: OpKey, names: Vec<KeyName>) {
        if self.ops.wait(key, Wait::Own(key)) {
            self.jobs.key_reads_mut().waiting.push_back((key, names));
        }
    }

    /// Starts to read keys. Operations that arrive meanwhile share the next job.
    pub(crate) fn emit_key_reads(&mut self) {
        while self.jobs.key_reads_mut().jobs < KEY_JOBS_MAX && !self.jobs.key_reads_mut().waiting.is_empty() {
            let (mut count, mut reads, mut all) = (0, Vec::new(), Vec::new());
            while let Some((op, names)) = self.jobs.key_reads_mut().waiting.pop_front() {
                count += names.len();
                if let Some(tenant) = self.transaction(op).map(|tx| tx.tenant()) {
                    all.extend(names.iter().map(|name| (tenant, name.clone())));
                    reads.push((op, names));
                } else {
                    self.ops.release(&Wait::Own(op));
                }
                if count >= KEYS_PER_JOB {
                    break;
                }
            }
            if !reads.is_empty() {
                self.jobs.key_reads_mut().jobs += 1;
                self.start(Job::Keys(reads), Work::Load(Load::Keys(all)));
            }
        }
    }

    pub(crate) fn keys_read(&mut self, reads: Vec<(OpKey, Vec<KeyName>)>, outcome: Result<Loaded, StoreFailure>) {
        self.jobs.key_reads_mut().jobs -= 1;
        let mut rows = match outcome {
            Ok(Loaded::Keys(rows)) => rows.into_iter(),
            Ok(loaded) => panic!("a read of keys was answered with {loaded:?}"),
            // The store may refuse the name of only one, and the others must not fail with it.
            Err(StoreFailure::Refused(_)) if reads.len() > 1 => {
                for (op, names) in reads {
                    let Some(tenant) = self.transaction(op).map(|tx| tx.tenant()) else {
                        self.ops.release(&Wait::Own(op));
                        continue;
                    };
                    let own = names.iter().map(|name| (tenant, name.clone())).collect();
                    self.jobs.key_reads_mut().jobs += 1;
                    self.start(Job::Keys(vec![(op, names)]), Work::Load(Load::Keys(own)));
                }
                return;
            }
            Err(failure) => return reads.iter().for_each(|(op, _)| self.fail_all(&Wait::Own(*op), &failure)),
        };
        for (op, names) in reads {
            let own: Vec<_> = rows.by_ref().take(names.len()).collect();
            if let Some(tx) = self.transaction(op) {
                tx.keys_loaded(names, own.into_iter());
            }
            self.ops.wake(&Wait::Own(op));
        }
    }
}

#[cfg(feature = "invariants")]
impl KeyReads {
    /// Checks it against the number of its jobs in flight.
    pub(crate) fn check(&self, jobs: usize) {
        assert_eq!(self.jobs, jobs, "reads of keys in flight");
        assert!(self.waiting.is_empty() || jobs >= KEY_JOBS_MAX, "reads of keys only wait while no job may start");
    }

    pub(crate) fn is_waiting(&self, key: OpKey) -> bool {
        self.waiting.iter().any(|(waiting, _)| *waiting == key)
    }
}
