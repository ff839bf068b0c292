//! What Queen has last said about credentials, and the questions about them that are on their way.

use std::{cell::RefCell, collections::HashMap, rc::Rc};

use futures_channel::oneshot::{self, Sender};
use queen_listener::kafka::storage::{Cause, Credential, Refusal};
use queen_runtime as rt;

use super::Recent;

/// An executor remembers at least so many credentials, and at most twice as many.
const CREDENTIALS_MIN: usize = 2048;

/// How long a verdict holds, and how long it goes on holding each time that Queen does not say otherwise.
const VERDICT_MS: u64 = 60_000;
const EXTENSION_MS: u64 = 5_000;

/// Somebody who waits for a verdict.
type Asker<V> = Sender<Result<V, Refusal>>;

/// Only a yes is remembered, so that a key works as soon as it is granted, and wrong passwords push nothing out.
pub(super) struct Verdicts<V> {
    granted: RefCell<Recent<Credential, (V, u64), CREDENTIALS_MIN>>,
    asking: RefCell<HashMap<Credential, Vec<Asker<V>>>>,
}

impl<V> Default for Verdicts<V> {
    fn default() -> Self {
        Self { granted: RefCell::default(), asking: RefCell::default() }
    }
}

impl<V: Clone + 'static> Verdicts<V> {
    /// The last yes, and whether it still holds.
    pub(super) fn last(&self, credential: &Credential, now_ms: u64) -> Option<(V, bool)> {
        self.granted.borrow_mut().get(credential).map(|(verdict, until_ms)| (verdict.clone(), now_ms < *until_ms))
    }

    /// Starts `question` as a task, unless one about this credential is on its way. The future is for the answer, and
    /// may be dropped.
    pub(super) fn ask<Q: Future<Output = Result<V, Refusal>> + 'static>(
        self: &Rc<Self>,
        credential: &Credential,
        now_ms: u64,
        question: Q,
    ) -> impl Future<Output = Result<V, Refusal>> + use<V, Q> {
        let (mut asking, (asker, answer)) = (self.asking.borrow_mut(), oneshot::channel());
        if let Some(askers) = asking.get_mut(credential) {
            askers.retain(|asker| !asker.is_canceled());
            askers.push(asker);
        } else {
            asking.insert(credential.clone(), vec![asker]);
            let (verdicts, credential) = (Rc::clone(self), credential.clone());
            rt::spawn_local(async move { verdicts.settle(credential, now_ms, &question.await) }).detach();
        }
        async { answer.await.expect("its task runs as long as the executor") }
    }

    fn settle(&self, credential: Credential, asked_ms: u64, answer: &Result<V, Refusal>) {
        let askers = self.asking.borrow_mut().remove(&credential).unwrap_or_default();
        askers.into_iter().for_each(|asker| drop(asker.send(answer.clone())));
        let mut granted = self.granted.borrow_mut();
        match answer {
            Ok(verdict) => granted.insert(credential, (verdict.clone(), asked_ms + VERDICT_MS)),
            Err(refusal) if refusal.cause == Cause::Forbidden => granted.remove(&credential),
            Err(_) => {
                if let Some((_, until_ms)) = granted.get(&credential) {
                    *until_ms = (asked_ms + EXTENSION_MS).max(*until_ms);
                }
            }
        }
    }
}
