//! Holds a handler to its checks of rights, so that a forgotten one refuses and never allows.
//!
//! A check that passes ticks its resource off, by name. Topics, storage and coordinators are only reached for what is ticked.
//! What a request learns of from storage, a list or the topic behind an id, is due until it has had its verdict. A request
//! with a missing tick, with anything due, or without any check gets no response: its connection ends.

use std::{
    cell::RefCell,
    collections::BTreeSet,
    hash::{BuildHasher, RandomState},
};

use queen_auth::{Resource, ResourceType};
use queen_kafka::KafkaError;
use queen_wire::kafka::ErrorCode;

use super::storage::{Cause, Refusal};

/// What a check is about.
#[derive(Clone, Copy, Debug, Hash)]
pub(super) enum Right<'a> {
    /// To use a resource in this kind of request.
    Use(Resource<'a>),
    /// To create a topic.
    Create(&'a str),
    /// To see the entries of a list. They may be very many, so only their filter is noted.
    List(ResourceType),
}

/// The handler has not checked a right. No client sees what becomes of this error.
pub(super) struct Unchecked;

impl From<Unchecked> for Refusal {
    fn from(_: Unchecked) -> Self {
        Self::new(Cause::Forbidden, "A right is not checked")
    }
}

impl From<Unchecked> for ErrorCode {
    fn from(_: Unchecked) -> Self {
        Self::UNKNOWN_SERVER_ERROR
    }
}

impl From<Unchecked> for KafkaError {
    fn from(unchecked: Unchecked) -> Self {
        ErrorCode::from(unchecked).into()
    }
}

/// The checks of a connection's running request. Until it is [begun](Self::begin), it demands nothing.
#[derive(Default)]
pub(super) struct Checklist(RefCell<Option<State>>);

#[derive(Default)]
struct State {
    hasher: RandomState,
    /// The hashes of rights. A hash set would move all of them at once when it grows.
    ticked: BTreeSet<u64>,
    due: BTreeSet<u64>,
    /// Whether a check has begun, or the request needs none.
    has_check: bool,
    /// The first right that was needed without a tick. From then on, the request reaches nothing.
    missing: Option<String>,
}

impl Checklist {
    /// Starts on a request that needs rights.
    pub(super) fn begin(&self) {
        self.0.replace(Some(State::default()));
    }

    /// Ends it. The error says what its handler has not checked.
    pub(super) fn finish(&self) -> Result<(), String> {
        match self.0.take() {
            Some(State { missing: Some(right), .. }) => Err(right),
            Some(State { has_check: false, .. }) => Err("any right".into()),
            Some(State { due, .. }) if !due.is_empty() => Err("what storage has shown it".into()),
            _ => Ok(()),
        }
    }

    fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> Option<T> {
        self.0.borrow_mut().as_mut().map(change)
    }

    /// Notes a verdict.
    pub(super) fn note(&self, right: Right<'_>, is_allowed: bool) {
        self.update(|state| {
            let hash = state.hasher.hash_one(right);
            state.due.remove(&hash);
            if is_allowed {
                state.ticked.insert(hash);
            }
            state.has_check |= !matches!(right, Right::List(_));
        });
    }

    /// Lets the request be answered without a check: it names no resource, or is refused before its first check. It still
    /// reaches nothing that is not ticked.
    pub(super) fn waive(&self) {
        self.update(|state| state.has_check = true);
    }

    /// Notes that storage has shown something that needs a verdict before the response.
    pub(super) fn expect(&self, right: Right<'_>) {
        self.update(|state| {
            let hash = state.hasher.hash_one(right);
            if !state.ticked.contains(&hash) {
                state.due.insert(hash);
            }
        });
    }

    /// Notes that the handler drops all of that, because of a failure.
    pub(super) fn forget_due(&self) {
        self.update(|state| state.due.clear());
    }

    /// Fails unless a right is ticked.
    pub(super) fn require(&self, right: Right<'_>) -> Result<(), Unchecked> {
        self.demand(right, |state| state.ticked.contains(&state.hasher.hash_one(right)))
    }

    /// Fails if a list has yet to be filtered.
    pub(super) fn require_filter(&self, of: ResourceType) -> Result<(), Unchecked> {
        let list = Right::List(of);
        self.demand(list, |state| !state.due.contains(&state.hasher.hash_one(list)))
    }

    fn demand(&self, right: Right<'_>, is_checked: impl FnOnce(&State) -> bool) -> Result<(), Unchecked> {
        let has_failed = self.update(|state| {
            if state.missing.is_none() && !is_checked(state) {
                state.missing = Some(format!("{right:?}"));
            }
            state.missing.is_some()
        });
        if has_failed == Some(true) { Err(Unchecked) } else { Ok(()) }
    }
}
