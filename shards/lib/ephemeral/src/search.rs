//! How a pop without a partition finds the messages of a [sharded](crate::Part) queue.
//!
//! It never waits for messages at several parts, because more than one could answer, and a message that is given back may be
//! overtaken. It only [looks](crate::Engine::look) at them, and then takes from one. A look that waits ends as soon as a
//! message is available, also one that is there already, so no wake-up is lost.

use std::{
    future::poll_fn,
    pin::{Pin, pin},
    task::Poll,
};

/// The parts of a queue, as one pop reaches them.
pub trait Parts {
    /// The messages that a pop gets.
    type Taken;
    /// Why a part serves no pop of this group, or lets none wait.
    type End;
    /// When the oldest available message was pushed, in microseconds. `None` if there is none.
    type Look: Future<Output = Result<Option<i64>, Self::End>> + Unpin;

    /// Their number.
    fn count(&self) -> usize;

    /// Whether a look that waits lets messages gather in a window. A pop that waits then takes nothing before such a look has ended.
    fn gathers(&self) -> bool;

    /// Starts a look at a part. Dropping the result cancels it.
    fn look(&self, part: usize, waits: bool) -> Self::Look;

    /// Pops at a part. `None` if it has nothing.
    fn take(&self, part: usize) -> impl Future<Output = Result<Option<Self::Taken>, Self::End>>;
}

/// Pops at the part with the oldest message, or at the next if another pop was first. The group then exists in every part.
///
/// # Errors
/// The first of any part.
pub async fn take_oldest<P: Parts>(parts: &P) -> Result<Option<P::Taken>, P::End> {
    let looks = Vec::from_iter((0..parts.count()).map(|part| parts.look(part, false)));
    let mut found = Vec::new();
    for (part, look) in looks.into_iter().enumerate() {
        found.extend(look.await?.map(|pushed_us| (pushed_us, part)));
    }
    found.sort_unstable();
    for (_, part) in found {
        if let Some(taken) = parts.take(part).await? {
            return Ok(Some(taken));
        }
    }
    Ok(None)
}

/// The looks that wait for a group's messages. Its waiting pops use them one after the other, so that a push wakes one of
/// those, and the next need not ask every part again.
pub struct Watch<L> {
    /// By part, once all were found empty. One without a look may have messages.
    looks: Vec<Option<L>>,
    /// The part whose turn is next.
    next: usize,
}

impl<L> Default for Watch<L> {
    fn default() -> Self {
        Self { looks: Vec::new(), next: 0 }
    }
}

impl<L> Watch<L> {
    /// Pops, and waits for messages until `timeout`. If it is dropped, the next call goes on.
    ///
    /// # Errors
    /// The first of any part. The watch is of no use afterwards.
    pub async fn take<P>(&mut self, parts: &P, timeout: impl Future<Output = ()>) -> Result<Option<P::Taken>, P::End>
    where
        P: Parts<Look = L>,
        L: Future<Output = Result<Option<i64>, P::End>> + Unpin,
    {
        if self.looks.is_empty() {
            if !parts.gathers()
                && let Some(taken) = take_oldest(parts).await?
            {
                return Ok(Some(taken));
            }
            self.looks.extend((0..parts.count()).map(|part| Some(parts.look(part, true))));
        }
        let mut timeout = pin!(timeout);
        loop {
            let next = poll_fn(|cx| {
                if timeout.as_mut().poll(cx).is_ready() {
                    return Poll::Ready(Ok(None));
                }
                for part in (self.next..self.looks.len()).chain(0..self.next) {
                    if let Some(look) = &mut self.looks[part] {
                        let Poll::Ready(looked) = Pin::new(look).poll(cx) else { continue };
                        self.looks[part] = None;
                        looked?;
                    }
                    return Poll::Ready(Ok(Some(part)));
                }
                Poll::Pending
            });
            let Some(part) = next.await? else {
                return if parts.gathers() { take_oldest(parts).await } else { Ok(None) };
            };
            self.next = part + 1;
            let taken = parts.take(part).await?;
            if taken.is_none() || parts.gathers() {
                self.looks[part] = Some(parts.look(part, true));
            }
            if taken.is_some() {
                return Ok(taken);
            }
        }
    }
}
