//! Reads keys for transactions. The reads of many share one job.

use std::collections::VecDeque;

use queen_model::{
    key::KeyName,
    store::{Load, Loaded, StoreFailure, Work},
};

use super::{Transactions, transaction::TransactionOp};
use crate::{
    OpKey, Wait,
    features::{Core, FeatureJob},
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

impl Transactions {
    /// Reads keys for an operation, which waits for them.
    pub(crate) fn read_keys(&mut self, core: &mut Core, key: OpKey, names: Vec<KeyName>) {
        if core.ops.wait(key, Wait::Own(key)) {
            self.key_reads.waiting.push_back((key, names));
        }
    }

    /// Starts to read keys. Operations that arrive meanwhile share the next job.
    pub(crate) fn emit_key_reads(&mut self, core: &mut Core) {
        while self.key_reads.jobs < KEY_JOBS_MAX && !self.key_reads.waiting.is_empty() {
            let (mut count, mut reads, mut all) = (0, Vec::new(), Vec::new());
            while let Some((op, names)) = self.key_reads.waiting.pop_front() {
                count += names.len();
                if let Some(tenant) = TransactionOp::of(&mut core.ops, op).map(|tx| tx.tenant()) {
                    all.extend(names.iter().map(|name| (tenant, name.clone())));
                    reads.push((op, names));
                } else {
                    core.ops.release(&Wait::Own(op));
                }
                if count >= KEYS_PER_JOB {
                    break;
                }
            }
            if !reads.is_empty() {
                self.key_reads.jobs += 1;
                core.start_feature_job(FeatureJob::Keys(reads), Work::Load(Load::Keys(all)));
            }
        }
    }

    pub(crate) fn keys_read(
        &mut self,
        core: &mut Core,
        reads: Vec<(OpKey, Vec<KeyName>)>,
        outcome: Result<Loaded, StoreFailure>,
    ) {
        self.key_reads.jobs -= 1;
        let mut rows = match outcome {
            Ok(Loaded::Keys(rows)) => rows.into_iter(),
            Ok(loaded) => panic!("a read of keys was answered with {loaded:?}"),
            // The store may refuse the name of only one, and the others must not fail with it.
            Err(StoreFailure::Refused(_)) if reads.len() > 1 => {
                for (op, names) in reads {
                    let Some(tenant) = TransactionOp::of(&mut core.ops, op).map(|tx| tx.tenant()) else {
                        core.ops.release(&Wait::Own(op));
                        continue;
                    };
                    let own = names.iter().map(|name| (tenant, name.clone())).collect();
                    self.key_reads.jobs += 1;
                    core.start_feature_job(FeatureJob::Keys(vec![(op, names)]), Work::Load(Load::Keys(own)));
                }
                return;
            }
            Err(failure) => return reads.iter().for_each(|(op, _)| core.fail_all(&Wait::Own(*op), &failure)),
        };
        for (op, names) in reads {
            let own: Vec<_> = rows.by_ref().take(names.len()).collect();
            if let Some(tx) = TransactionOp::of(&mut core.ops, op) {
                tx.keys_loaded(names, own.into_iter());
            }
            core.ops.wake(&Wait::Own(op));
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
