//! Caches the translations of frames to text messages, for peers that speak JSON.
//!
//! The router gives all subscribers of a publication the same buffer. A shard translates it once, and its links share the
//! text. That of a large frame counts against a budget, so all shards share it.

use std::{
    cell::RefCell,
    collections::HashMap,
    rc::{Rc, Weak},
    time::Duration,
};

use bytes::Bytes;
use futures_channel::oneshot;
use futures_util::future::{FutureExt, Shared};
use queen_rembus::json;
use queen_runtime as rt;

use crate::shard::node::{Node, Translating};

/// How long a text is kept for links that have not had their turn. One that a link is still writing is kept for longer.
const KEPT_FOR: Duration = Duration::from_millis(10);

/// At this many bytes of frames and texts, the recent entries are released before the next translation.
const KEPT_BYTES_MAX: usize = 8 << 20;

/// What an entry takes besides its frame and its text.
const ENTRY_BYTES: usize = 128;

/// The text of a frame, or why it has none.
#[derive(Clone)]
pub(super) enum Text {
    Done(Result<Bytes, json::Error>),
    /// That of a large frame, which the helper thread makes.
    Offloaded(Shared<Translating>),
}

impl Text {
    /// The text of a large frame. Unless another shard has it, this one's helper thread calls `translate`.
    pub(super) fn offloaded(
        node: &Node,
        frame: &Bytes,
        translate: impl FnOnce() -> Result<Bytes, json::Error> + Send + 'static,
    ) -> Self {
        let (texts, (sender, receiver)) = (&node.rembus_texts, oneshot::channel());
        for unused in texts.iter().filter(|text| text.value().upgrade().is_none()) {
            unused.remove();
        }
        // A shard that has stopped sends nothing.
        let held = frame.clone();
        let own = receiver.map(|sent| (sent.unwrap_or(Err(json::Error::NoRoom)), held)).boxed().shared();
        let (key, weak) = ((frame.as_ptr().addr(), frame.len()), own.downgrade().expect("it was not polled"));
        let first = texts.compare_insert(key, weak, |other| other.upgrade().is_none()).value().upgrade();
        Self::Offloaded(first.filter(|first| !first.ptr_eq(&own)).unwrap_or_else(|| {
            rt::spawn_local(async { drop(sender.send(rt::offload(translate).await)) }).detach();
            own
        }))
    }
}

/// A frame with its text.
pub(super) struct Translation {
    pub(super) text: Text,
    /// Keeps the frame alive, so that no other frame gets its address, which is the cache's key.
    _frame: Bytes,
}

/// The translations that a shard has made lately.
#[derive(Default)]
pub(super) struct Translations(Rc<RefCell<Entries>>);

#[derive(Default)]
struct Entries {
    /// By the address and length of the frame.
    by_frame: HashMap<(usize, usize), Weak<Translation>>,
    recent: Vec<Rc<Translation>>,
    recent_bytes: usize,
    /// Whether a timer is running that releases the recent entries.
    has_timer: bool,
}

impl Entries {
    fn release_recent(&mut self) {
        (self.recent, self.recent_bytes) = (Vec::new(), 0);
        self.by_frame.retain(|_, translation| translation.strong_count() > 0);
        self.by_frame.shrink_to_fit();
    }
}

impl Translations {
    /// The translation of a frame. `translate` is called unless another link has just had it.
    pub(super) fn get(&self, frame: &Bytes, translate: impl FnOnce() -> Text) -> Rc<Translation> {
        if frame.is_unique() {
            return Rc::new(Translation { text: translate(), _frame: Bytes::new() });
        }
        let (mut entries, key) = (self.0.borrow_mut(), (frame.as_ptr().addr(), frame.len()));
        if let Some(translation) = entries.by_frame.get(&key).and_then(Weak::upgrade) {
            return translation;
        }
        if entries.recent_bytes >= KEPT_BYTES_MAX {
            entries.release_recent();
        }
        let translation = Rc::new(Translation { text: translate(), _frame: frame.clone() });
        let text_bytes = match &translation.text {
            Text::Done(text) => text.as_ref().map_or(0, Bytes::len),
            // A guess: a publication has its arguments twice, and numbers grow.
            Text::Offloaded(_) => 4 * frame.len(),
        };
        entries.recent_bytes += ENTRY_BYTES + frame.len() + text_bytes;
        entries.recent.push(Rc::clone(&translation));
        entries.by_frame.insert(key, Rc::downgrade(&translation));
        if !std::mem::replace(&mut entries.has_timer, true) {
            let entries = Rc::clone(&self.0);
            rt::spawn_local(async move {
                rt::sleep(KEPT_FOR).await;
                let mut entries = entries.borrow_mut();
                entries.has_timer = false;
                entries.release_recent();
            })
            .detach();
        }
        translation
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use queen_runtime::{Executor, ExecutorOptions};

    use super::*;

    #[test]
    fn a_frame_is_translated_once_for_all_links_and_then_let_go() {
        let test = || async {
            let (translations, translated) = (Translations::default(), Cell::new(0));
            let frames = [1, 2].map(|byte| Bytes::from(vec![byte; 10]));
            // Each link has its own handle of the frame.
            let for_a_link = |frame: &Bytes| {
                translations.get(&frame.clone(), || {
                    translated.set(translated.get() + 1);
                    Text::Done(Ok(Bytes::copy_from_slice(frame)))
                })
            };
            for _ in 0..100 {
                for frame in &frames {
                    assert!(matches!(&for_a_link(frame).text, Text::Done(Ok(text)) if text == frame));
                }
            }
            let being_written = for_a_link(&frames[1]);
            while !frames[0].is_unique() {
                rt::sleep(KEPT_FOR).await;
            }
            assert!(Rc::ptr_eq(&being_written, &for_a_link(&frames[1])));
            assert_eq!(translated.get(), 2);
        };
        Executor::spawn("test", ExecutorOptions::default(), test).expect("an executor").join().expect("no panic");
    }
}
