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
    /// Beyond this size, whatever fills the relay waits.
    batch_bytes: usize,
    changed: Notify,
    /// The tasks that wait until there is room.
    blocked: RefCell<Vec<Waker>>,
}

/// Something that crosses a lane in batches.
pub(super) trait Relayed: Sized {
    /// Its size for the relay's limit, in bytes, without what it shares with the item before it.
    fn bytes(&self, before: Option<&Self>) -> usize;

    fn batch(items: Vec<Self>) -> RelayBatch;
}

impl Relayed for LinkEvent {
    fn bytes(&self, _: Option<&Self>) -> usize {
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
    fn bytes(&self, before: Option<&Self>) -> usize {
        let Self::Send { message, .. } = self else { return size_of::<Self>() };
        // A large message counts once for all its receivers.
        let is_shared = matches!(before, Some(Self::Send { message: other, .. }) if other.as_ptr() == message.as_ptr());
        if is_shared { memory::uncharged_bytes::<Self>(message) } else { size_of::<Self>() + message.len() }
    }

    fn batch(items: Vec<Self>) -> RelayBatch {
        RelayBatch::Outputs(items)
    }
}

/// The batches of all shards take this part of the budget for unsent responses, and each at most this many bytes. Several
/// of them still reach a subscriber after it has asked for a pause, and have to fit.
const BUDGET_PARTS: usize = 64;
const BATCH_BYTES_MAX: usize = 256 << 10;

/// Pushes over HTTP cannot wait, and are refused beyond this many.
const BYTES_MAX: usize = 16 << 20;

/// The pause after a lane was full.
const RETRY_INTERVAL: Duration = Duration::from_millis(1);

impl<T: Relayed> Relay<T> {
    pub(super) fn new(shard: &Shard) -> Rc<Self> {
        let part_bytes = shard.node.config.max_unsent_bytes as usize / BUDGET_PARTS / shard.lanes.shards();
        Rc::new(Self {
            batch_bytes: part_bytes.min(BATCH_BYTES_MAX),
            waiting: RefCell::default(),
            bytes: Cell::default(),
            changed: Notify::default(),
            blocked: RefCell::default(),
        })
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes.get() > BYTES_MAX
    }

    pub(super) fn has_room(&self) -> bool {
        self.bytes.get() <= self.batch_bytes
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
        let mut waiting = self.waiting.borrow_mut();
        self.bytes.set(self.bytes.get() + item.bytes(waiting.last()));
        waiting.push(item);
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
