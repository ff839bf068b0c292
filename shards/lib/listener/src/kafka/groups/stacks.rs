//! The stacks on which a shard's coordinators work on large groups. Each maps 1 MiB, so they are lent for one step at a time.
//!
//! [`queen_runtime::sliced`] would make a group's heartbeats wait for all large requests of its tenant.

use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
};

use futures_channel::oneshot::{self, Sender};
use queen_runtime::Stack;

/// How many steps run at a time. That also bounds the memory that they hold before it is counted.
const LENT_MAX: usize = 4;

#[derive(Default)]
pub(super) struct Stacks {
    lent: Cell<usize>,
    spare: Cell<Option<Stack>>,
    waiting: RefCell<VecDeque<Sender<Option<Stack>>>>,
}

impl Stacks {
    /// Runs `work` in slices, once a stack is free. Only the end of the shard may cancel this, or the pool loses that stack.
    pub(super) async fn run<T>(&self, work: impl FnOnce() -> T) -> T {
        let mut stack = self.borrow().await.or_else(|| Stack::new().ok());
        let output = match &mut stack {
            Some(stack) => stack.run(work).await,
            // Without memory for a stack, the work is done in one piece.
            None => work(),
        };
        self.give_back(stack);
        output
    }

    /// `None` is the permission to map a new stack.
    async fn borrow(&self) -> Option<Stack> {
        if self.lent.get() < LENT_MAX {
            self.lent.update(|lent| lent + 1);
            return self.spare.take();
        }
        let (sender, receiver) = oneshot::channel();
        self.waiting.borrow_mut().push_back(sender);
        receiver.await.ok().flatten()
    }

    fn give_back(&self, stack: Option<Stack>) {
        let next = self.waiting.borrow_mut().pop_front();
        if let Some(next) = next {
            let _sent_or_stopping = next.send(stack);
        } else {
            self.lent.update(|lent| lent - 1);
            self.spare.set(stack);
        }
    }
}
