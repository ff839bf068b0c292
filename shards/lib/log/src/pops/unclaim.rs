//! Takes back the claims of a pop with autoAck that was cancelled while they were in commit.
//!
//! Its client is gone, and no lease would bring the messages back. The cursors are locked again before any other pop has
//! seen them, and return to where they were. What another broker has moved on meanwhile stays with the pop, whose client
//! may be there after all: a broker that stops cancels its pops too.

use queen_model::spans::Span;

use super::Joiner;
use crate::{
    Core, Feature, OpKey,
    groups::CursorState,
    picker::Position,
    writes::{PopPlan, RunPlan, WritePurpose},
};

impl<F: Feature> Core<F> {
    /// Plans the writes that undo these claims, which have just been written.
    pub(crate) fn unclaim(&mut self, op: OpKey, mut runs: Vec<RunPlan>) {
        for run in &mut runs {
            let Some(before) = run.before else {
                let (tag, _, write) = self.join_write((run.group, run.partition), Joiner::Other(op), Vec::new());
                for slice in &run.run.slices {
                    let retried = run.run.retried.as_ref().and_then(|spans| Span::find(spans, slice.from));
                    let (from, to) = (slice.from, slice.to);
                    write.ledger.restore(retried.map_or(Span::new(from..to), |&span| Span { from, to, ..span }));
                }
                (run.tag, write.frees_messages) = (tag, true);
                continue;
            };
            let before = Position { version: self.new_version(), ..before };
            run.tag = self.plan_cursor(run.group, run.partition, Some(run.version), before, None, WritePurpose::Claim);
        }
        self.commits.add_pop(PopPlan { op, lease: None, runs, is_undone: true, until_us: None });
    }

    /// Whether nothing has happened to the cursors of these claims since they were written.
    pub(crate) fn can_unclaim(&self, runs: &[RunPlan]) -> bool {
        runs.iter().all(|run| {
            let state = self.groups[run.group].cursor_state(run.partition);
            matches!(state, CursorState::Row(position) if position.version == run.version)
        })
    }
}
