//! The requests that wait for a coordinator's next turn.

use std::{cell::RefCell, collections::VecDeque, time::Duration};

use futures_channel::oneshot::{self, Sender};
use queen_kafka::group::consumer::Found;
use queen_runtime::{self as rt, Notify};
use queen_wire::kafka::ErrorCode;

use super::{GroupRequest, GroupResult, UNAVAILABLE};
use crate::kafka::storage::Credential;

/// The maximum number of requests that wait.
const REQUESTS_MAX: usize = 10_000;

/// A request, with whom it is from and where its answer goes.
pub(super) struct Asked {
    pub(super) credential: Credential,
    pub(super) request: GroupRequest,
    pub(super) found: Option<Found>,
    pub(super) sender: Sender<GroupResult>,
}

#[derive(Default)]
pub(super) struct Mailbox {
    requests: RefCell<VecDeque<Asked>>,
    arrived: Notify,
}

impl Mailbox {
    pub(super) async fn ask(&self, credential: Credential, request: GroupRequest, found: Option<Found>) -> GroupResult {
        if self.requests.borrow().len() >= REQUESTS_MAX {
            return Err(UNAVAILABLE);
        }
        let (sender, answer) = oneshot::channel();
        self.requests.borrow_mut().push_back(Asked { credential, request, found, sender });
        self.arrived.notify();
        answer.await.unwrap_or(Err(UNAVAILABLE))
    }

    /// How many requests wait.
    pub(super) fn count(&self) -> usize {
        self.requests.borrow().len()
    }

    /// The credential of the oldest request.
    pub(super) fn first_credential(&self) -> Option<Credential> {
        self.requests.borrow().front().map(|asked| asked.credential.clone())
    }

    /// Takes the oldest request, if it is wanted.
    pub(super) fn next_if(&self, is_wanted: impl FnOnce(&Asked) -> bool) -> Option<Asked> {
        let mut requests = self.requests.borrow_mut();
        requests.front().is_some_and(is_wanted).then(|| requests.pop_front())?
    }

    /// Takes all requests that are wanted. The others keep their order.
    pub(super) fn take(&self, is_wanted: impl Fn(&Asked) -> bool) -> VecDeque<Asked> {
        if !self.requests.borrow().iter().any(&is_wanted) {
            return VecDeque::new();
        }
        let (wanted, others) = self.requests.take().into_iter().partition(is_wanted);
        self.requests.replace(others);
        wanted
    }

    /// Answers the requests that are wanted with an error.
    pub(super) fn refuse(&self, code: ErrorCode, is_wanted: impl Fn(&Asked) -> bool) {
        self.take(is_wanted).into_iter().for_each(|asked| answer(asked.sender, Err(code)));
    }

    /// Waits until there is a request, but no longer than this. It may also return without one.
    pub(super) async fn wait(&self, limit_ms: u64) {
        if self.requests.borrow().is_empty() {
            rt::timeout(Duration::from_millis(limit_ms), self.arrived.wait()).await;
        }
    }
}

pub(super) fn answer(sender: Sender<GroupResult>, result: GroupResult) {
    let _sent_or_gone = sender.send(result);
}
