//! Relays batches of events and outputs between the shards of links and the router's shard.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use queen_fabric::ShardId;
use queen_rembus::router::Output;
use queen_runtime::{self as rt, Notify};

use super::memory;
use crate::shard::{
    Shard,
    protocol::{Ask, LinkEvent, RelayBatch},
};

/// Collects the next batch for another shard while the previous one is in flight.
pub(super) struct Relay<T> {
    waiting: RefCell<Vec<T>>,
    /// Size of the messages in it.
    bytes: Cell<usize>,
    changed: Notify,
    /// The tasks that wait until there is room.
    blocked: RefCell<Vec<Waker>>,
}

/// Something that crosses a lane in batches.
pub(super) trait Relayed: Sized {
    /// Its size for the relay's limit, in bytes.
    fn bytes(&self) -> usize;

    fn batch(items: Vec<Self>) -> RelayBatch;
}

impl Relayed for LinkEvent {
    fn bytes(&self) -> usize {
        let message_bytes = match self {
            Self::Message(_, message) => message.len(),
            Self::Pushed { args, .. } => args.iter().map(|args| size_of_val(args) + args.len()).sum(),
            _ => 0,
        };
        size_of::<Self>() + message_bytes
    }

    fn batch(items: Vec<Self>) -> RelayBatch {
        RelayBatch::Events(items)
    }
}

impl Relayed for Output {
    fn bytes(&self) -> usize {
        // A large message is shared by many links, and charged once.
        memory::uncharged_bytes::<Self>(if let Self::Send { message, .. } = self { message } else { &[] })
    }

    fn batch(items: Vec<Self>) -> RelayBatch {
        RelayBatch::Outputs(items)
    }
}

/// Beyond this many bytes, whatever fills the relay waits.
const BATCH_BYTES: usize = 256 << 10;

/// Pushes over HTTP cannot wait, and are refused beyond this many.
const BYTES_MAX: usize = 16 << 20;

/// The pause after a lane was full.
const RETRY_INTERVAL: Duration = Duration::from_millis(1);

impl<T> Default for Relay<T> {
    fn default() -> Self {
        Self {
            waiting: RefCell::default(),
            bytes: Cell::default(),
            changed: Notify::default(),
            blocked: RefCell::default(),
        }
    }
}

impl<T: Relayed> Relay<T> {
    pub(super) fn is_full(&self) -> bool {
        self.bytes.get() > BYTES_MAX
    }

    pub(super) fn has_room(&self) -> bool {
        self.bytes.get() <= BATCH_BYTES
    }

    /// Ready while more may be added. Links that wait here are not closed for a lack of memory.
    pub(super) fn poll_room(&self, cx: &mut Context<'_>) -> Poll<()> {
        if self.has_room() {
            return Poll::Ready(());
        }
        self.blocked.borrow_mut().push(cx.waker().clone());
        Poll::Pending
    }

    pub(super) fn add(&self, item: T) {
        self.bytes.set(self.bytes.get() + item.bytes());
        self.waiting.borrow_mut().push(item);
        self.changed.notify();
    }

    /// Sends one batch after the other, for as long as the shard runs.
    pub(super) async fn run(self: Rc<Self>, shard: Rc<Shard>, to: ShardId) {
        loop {
            let items = self.waiting.take();
            self.bytes.set(0);
            self.blocked.take().into_iter().for_each(Waker::wake);
            if items.is_empty() {
                self.changed.wait().await;
                continue;
            }
            let mut ask = Ask::Rembus(Box::new(T::batch(items)));
            loop {
                match shard.lanes.ask(to, ask) {
                    Ok(asked) => break drop(asked.await),
                    Err(refused) => ask = refused.0,
                }
                rt::sleep(RETRY_INTERVAL).await;
            }
        }
    }
}
