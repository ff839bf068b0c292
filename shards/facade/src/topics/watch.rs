//! Waits for the next change of a topic.
//!
//! A long poll costs nothing while the topic is idle, whatever its width, but it takes a connection. So their number is
//! limited, and the topics beyond it are polled. So are those of an older Queen.

use std::{
    cell::Cell,
    sync::Arc,
    time::{Duration, Instant},
};

use queen_listener::kafka::storage::{Cause, Credential, Refusal, Scope, TopicResult};
use queen_runtime as rt;

use super::{older, read::read, views::Key};
use crate::{Backend, queen::WAIT_MAX};

/// The long polls of an executor for topics that are being consumed, and for the others.
const WATERMARK_POLLS_MAX: usize = 896;
const METADATA_POLLS_MAX: usize = 64;

/// How often a topic without a long poll is asked for its watermarks, and for the rest.
const WATERMARK_INTERVAL: Duration = Duration::from_millis(200);
const METADATA_INTERVAL: Duration = Duration::from_secs(1);

/// An older Queen counts all messages of a queue to describe it, so the other polls only ask for the watermarks of the
/// partitions that are known.
const POLLS_PER_DESCRIPTION: u64 = 5;

/// The numbers of the long polls in flight.
#[derive(Default)]
pub(super) struct LongPolls {
    metadata: Cell<usize>,
    watermarks: Cell<usize>,
}

/// The room for one long poll.
struct Slot<'a>(&'a Cell<usize>);

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        self.0.update(|count| count - 1);
    }
}

impl LongPolls {
    fn take(&self, scope: Scope) -> Option<Slot<'_>> {
        let (count, count_max) = match scope {
            Scope::Metadata => (&self.metadata, METADATA_POLLS_MAX),
            Scope::Watermarks => (&self.watermarks, WATERMARK_POLLS_MAX),
        };
        (count.get() < count_max).then(|| {
            count.update(|count| count + 1);
            Slot(count)
        })
    }
}

pub(crate) async fn watch_topic(
    backend: &Backend,
    credential: &Credential,
    name: Arc<str>,
    scope: Scope,
    seen: u64,
) -> TopicResult {
    let key = (credential.clone(), name);
    let waited = match (long_poll(backend, &key, scope, seen).await, scope) {
        (Ok(false), Scope::Metadata) => poll_metadata(backend, &key).await,
        (Ok(false), Scope::Watermarks) => poll_watermarks(backend, &key).await,
        (polled, _) => polled.map(drop),
    };
    if let Err(refusal) = waited {
        // A producer that is throttled keeps its copy, so that its batches can be held.
        let pause_ms = refusal.throttle_ms().filter(|_| scope == Scope::Metadata).ok_or(refusal)?;
        rt::sleep(Duration::from_millis(pause_ms.into())).await;
    }
    Ok(backend.look_at_view(&key, |view| view.update(seen)))
}

/// Waits until the view is no longer at the version `seen`, or for [`WAIT_MAX`]. Returns `false` if the topic has to be
/// polled.
async fn long_poll(backend: &Backend, key: &Key, scope: Scope, seen: u64) -> Result<bool, Refusal> {
    let Some((version, has_tag)) = backend.look_at_view(key, |view| (view.version, view.source.tag.is_some())) else {
        return read(backend, key, scope, Duration::ZERO).await.map(|()| true);
    };
    if version != seen {
        return Ok(true);
    }
    let Some(_slot) = backend.topics.long_polls.take(scope).filter(|_| has_tag) else { return Ok(false) };
    let earliest_next = Instant::now() + WATERMARK_INTERVAL;
    read(backend, key, scope, WAIT_MAX).await?;
    if backend.look_at_view(key, |view| view.version) == Some(seen) {
        // A Queen that stops answers at once.
        rt::sleep_until(earliest_next).await;
    }
    Ok(true)
}

async fn poll_metadata(backend: &Backend, key: &Key) -> Result<(), Refusal> {
    rt::sleep(METADATA_INTERVAL).await;
    if backend.look_at_view(key, |view| std::mem::take(&mut view.has_traffic)) != Some(true) {
        // The listener drops its copy, and the next client that needs one asks.
        return Err(Refusal::new(Cause::Unreached, "The topic is not in use"));
    }
    read(backend, key, Scope::Metadata, Duration::ZERO).await
}

async fn poll_watermarks(backend: &Backend, key: &Key) -> Result<(), Refusal> {
    rt::sleep(WATERMARK_INTERVAL).await;
    let needs_all = backend.look_at_view(key, |view| {
        view.polls += 1;
        view.source.tag.is_some() || view.polls.is_multiple_of(POLLS_PER_DESCRIPTION)
    });
    match needs_all {
        Some(false) => older::refresh_watermarks(backend, key).await,
        _ => read(backend, key, Scope::Watermarks, Duration::ZERO).await,
    }
}
