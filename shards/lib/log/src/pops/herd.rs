//! Lets the pops and fetches that wake at once go on in steps, so that small pushes get in between.
//!
//! Only what a turn wakes beyond its first step is held back. So a pop that a later push wakes does not wait for the herd.

use std::collections::VecDeque;

use super::FirstRead;
use crate::{Core, Feature, Kind, OpKey, writes::Class};

/// The next step begins after this time, even if an operation of the last one still waits for the store.
const STEP_MAX_US: u64 = 10_000;

/// The operations that are woken and have to wait for their step.
#[derive(Debug, Default)]
pub(crate) struct Herd {
    /// How many this turn has woken.
    woken: usize,
    /// They are [suspended](crate::ops::operations::Operations::suspend).
    held: VecDeque<OpKey>,
    held_since_us: u64,
    /// Those that have gone on last, and when.
    step: Vec<OpKey>,
    step_us: u64,
}

#[cfg(feature = "invariants")]
impl Herd {
    pub(crate) fn held(&self) -> impl Iterator<Item = OpKey> {
        self.held.iter().copied()
    }
}

impl<F: Feature> Core<F> {
    /// Decides about an operation that was just woken. Returns whether it has to wait for a later step.
    pub(crate) fn hold_in_herd(&mut self, key: OpKey) -> bool {
        self.herd.woken += 1;
        let is_held = self.pacing.class_by_width(self.herd.woken, self.mono_us) != Class::Ordinary;
        let herd = &mut self.herd;
        if herd.held.is_empty() {
            (herd.held_since_us, herd.step_us) = (self.mono_us, self.mono_us);
        }
        if is_held {
            herd.held.push_back(key);
            self.ops.suspend(key);
            // If its wait ends meanwhile, it still gets the messages that have woken it.
            if let Kind::Pop(pop) = &mut self.ops[key].kind {
                pop.first_read = FirstRead::Pending;
            }
        } else if herd.held.is_empty() {
            herd.step.push(key);
        }
        is_held
    }

    /// When the next step is due: once those of the last one are answered, or wait for messages again.
    pub(crate) fn herd_due_us(&self) -> Option<u64> {
        let is_running = |&key| self.ops.get(key).is_some_and(|op| !op.parked);
        let Herd { held, step, step_us, .. } = &self.herd;
        (!held.is_empty()).then(|| if step.iter().any(is_running) { step_us + STEP_MAX_US } else { self.mono_us })
    }

    /// Begins a turn, and the next step if that is due.
    pub(crate) fn release_herd(&mut self) {
        self.herd.woken = 0;
        if self.herd_due_us().is_none_or(|due_us| due_us <= self.mono_us) {
            let Herd { held, held_since_us, step, step_us, .. } = &mut self.herd;
            let rows = self.pacing.wide_rows(self.mono_us - *held_since_us).min(held.len());
            step.clear();
            step.extend(held.drain(..rows).inspect(|&key| self.ops.resume(key)));
            *step_us = self.mono_us;
        }
    }
}
