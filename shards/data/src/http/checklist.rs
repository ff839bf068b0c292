//! Holds a handler to the rights in its route's row, so that a forgotten check refuses and never allows.
//!
//! Each check that passes ticks its right off. While one is left, the request gets 500: before it reaches an engine or the
//! store, before a task starts for it, and in place of a successful response.

use std::{cell::Cell, rc::Rc};

use super::routes::Right;
use crate::shard::error::{ApiError, Code};

/// The rights that a request's handler has yet to check. Clones share them. The default, for a broker without users, has none.
#[derive(Clone, Default)]
pub(crate) struct Checklist(Option<Rc<State>>);

struct State {
    rights: Cell<&'static [Right]>,
    /// A bit for each of them.
    ticked: Cell<u32>,
}

impl Checklist {
    pub(crate) fn new(rights: &'static [Right]) -> Self {
        Self(Some(Rc::new(State { rights: Cell::new(rights), ticked: Cell::new(0) })))
    }

    /// Starts again, for a part or a form of the request that needs other rights than its row has.
    pub(crate) fn restart(&self, rights: &'static [Right]) {
        if let Some(state) = &self.0 {
            state.rights.set(rights);
            state.ticked.set(0);
        }
    }

    /// Notes that the request is answered without any resource, such as a push without items.
    pub(crate) fn waive(&self) {
        self.restart(&[]);
    }

    /// Notes that a check has passed.
    pub(crate) fn tick(&self, checked: Right) {
        let Some(state) = &self.0 else { return };
        for (index, right) in state.rights.get().iter().enumerate() {
            if *right == checked || matches!(right, Right::AnyOf(rights) if rights.contains(&checked)) {
                state.ticked.set(state.ticked.get() | 1 << index);
            }
        }
    }

    /// Fails unless all rights are checked.
    #[inline]
    pub(crate) fn require_all(&self) -> Result<(), ApiError> {
        self.require(|_| true)
    }

    /// The same without those whose resource has to be looked up first.
    #[inline]
    pub(crate) fn require_named(&self) -> Result<(), ApiError> {
        self.require(|right| !matches!(right, Right::Partition(_) | Right::Stream(_) | Right::Inbox))
    }

    /// The same for a response that has not waited. Items go to the store, so it has used none.
    pub(super) fn require_for_immediate(&self) -> Result<(), ApiError> {
        self.require(|right| right != Right::Items)
    }

    #[inline]
    fn require(&self, is_due: impl Fn(Right) -> bool) -> Result<(), ApiError> {
        let Some(state) = &self.0 else { return Ok(()) };
        let mut rights = state.rights.get().iter().enumerate();
        let missing = rights.find(|(index, right)| state.ticked.get() & 1 << index == 0 && is_due(**right));
        missing.map_or(Ok(()), |(_, right)| {
            Err(ApiError::new(Code::Internal, format!("A bug in the broker: the handler has not checked {right:?}")))
        })
    }
}
