//! Takes back the claims of a pop with autoAck that was cancelled while they were in commit.
//!
//! Its client is gone, and no lease would bring the messages back. The cursors are locked again before any other pop has
//! seen them, and return to where they were. What another broker has moved on meanwhile stays with the pop, whose client
//! may be there after all: a broker that stops cancels its pops too.

use crate::{
    Log,
    groups::group::{CursorState, Position},
    ops::operations::OpKey,
    writes::batch::{PopPlan, RunPlan, WritePurpose},
};

impl<T: Copy> Log<T> {
    /// Plans the writes that undo these claims, which have just been written.
    pub(crate) fn unclaim(&mut self, op: OpKey, mut runs: Vec<RunPlan>) {
        for run in &mut runs {
            let before = Position { version: self.new_version(), ..run.before };
            run.tag = self.plan_cursor(run.group, run.partition, Some(run.version), before, None, WritePurpose::Claim);
        }
        self.commits.add_pop(PopPlan { op, lease: None, runs, is_undone: true });
    }

    /// Whether nothing has happened to the cursors of these claims since they were written.
    pub(crate) fn can_unclaim(&self, runs: &[RunPlan]) -> bool {
        runs.iter().all(|run| {
            let state = self.groups[run.group].cursor_state(run.partition);
            matches!(state, CursorState::Row(position) if position.version == run.version)
        })
    }
}
