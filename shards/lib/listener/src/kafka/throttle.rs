//! Holds producers to the rates of their tenant and the `maxSize` of their topics, and all clients to their client quotas, by
//! delay alone (KIP-219).
//!
//! A request is stored and answered whatever its tenant owes. Then its connection pauses until the debt is paid. A client
//! could escape that by connecting anew, so the first request of a connection waits for the debt that it finds. So does
//! the one after a pause that was cut short. Requests are charged before they wait, which lines them up in the order
//! of their arrival, over all shards.
//!
//! Refusing instead would lose records that were sent with `acks=0`, use up the retries of other producers, and reorder
//! what they have in flight.

use std::{cell::Cell, time::Duration};

use queen_auth::Quota;
use queen_contracts::DurableUsage;
use queen_ids::TenantId;
use queen_model::bound::Arrival;
use queen_runtime as rt;

use super::{
    Host, Storage,
    client::{Client, Wait},
    connection::RESERVED_BYTES,
    delays::{self, Limit},
    handlers::Hangup,
    host::Millis,
};
use crate::slow::Cause;

/// The longest pause that a client is told to make.
const PAUSE_MAX_MS: u64 = 30_000;

/// How often a wait looks whether it is still needed. An operator may have lifted the limit.
const CHECK_MS: u64 = 250;

/// The first pause of a request whose topic is full. It doubles up to [`CHECK_MS`].
const ROOM_CHECK_MIN_MS: u64 = 4;

/// The longest pause of a connection whose reads storage has throttled. Storage keeps the rate itself: this only keeps a
/// client that ignores `throttle_time_ms` from spinning.
const BRAKE_MS: u64 = 250;

/// What a connection has to pay.
#[derive(Default)]
pub(super) struct Throttle {
    paused_until_ms: Cell<Millis>,
    /// Whether it has produced, and its last pause covers all that its tenant owed then.
    is_in_step: Cell<bool>,
    has_delayed_unacked: Cell<bool>,
    /// Until when its [long wait](has_long_wait) is reported.
    reported_until_ms: Cell<Millis>,
    /// The longest pause that storage has asked for during the current request.
    pub(super) asked_ms: Cell<u32>,
}

impl Throttle {
    /// Whether a request with `acks=0` has been delayed. Then records that the client takes for sent may wait in the socket.
    pub(super) fn has_delayed_unacked(&self) -> bool {
        self.has_delayed_unacked.get()
    }

    /// Whether no request of the connection may start now.
    pub(super) fn is_paused(&self, now_ms: Millis) -> bool {
        now_ms < self.paused_until_ms.get()
    }

    /// Starts a short pause if storage has throttled the current request.
    pub(super) fn brake(&self, host: &impl Host) {
        if let asked_ms @ 1.. = u64::from(self.asked_ms.get()) {
            self.paused_until_ms.update(|until_ms| until_ms.max(host.now_ms() + asked_ms.min(BRAKE_MS)));
        }
    }

    /// When a throttled connection has to look again: at the end of its pause, or at the next check if that comes first.
    pub(super) fn wake_ms(&self, now_ms: Millis) -> Millis {
        let check_ms = now_ms + CHECK_MS;
        if self.is_paused(now_ms) { self.paused_until_ms.get().min(check_ms) } else { check_ms }
    }
}

/// Whether a client's next produce request would wait for longer than any pause. It had better not be read yet, and is
/// reported as delayed until the next check.
pub(super) fn has_long_wait(client: &Client<'_, impl Host>, now_ms: Millis) -> bool {
    let is_long = !client.throttle.is_in_step.get()
        && client.principal.get().is_some_and(|principal| owed_ms(client, principal.tenant) > PAUSE_MAX_MS);
    if is_long && client.throttle.reported_until_ms.get() <= now_ms {
        client.throttle.reported_until_ms.set(now_ms + CHECK_MS);
        delays::report(client, Limit::TenantRate, None, CHECK_MS);
    }
    is_long
}

fn owed_ms(client: &Client<'_, impl Host>, tenant: TenantId) -> u64 {
    client.kafka.storage().charge(tenant, DurableUsage::default()).after_ms
}

/// Charges bytes to a client quota, and pauses the connection while that is in debt. Returns the length of the pause.
pub(super) fn pay(
    client: &Client<'_, impl Host>,
    quota: &Quota,
    limit: Limit,
    bytes: usize,
    expects_answer: bool,
) -> u32 {
    let (throttle, now_ms) = (&client.throttle, client.kafka.host.now_ms());
    let pause_ms = quota.charge(bytes as u64, now_ms).min(PAUSE_MAX_MS);
    if pause_ms > 0 {
        delays::report(client, limit, None, pause_ms);
        throttle.paused_until_ms.update(|until_ms| until_ms.max(now_ms + pause_ms));
        throttle.has_delayed_unacked.update(|has_delayed| has_delayed || !expects_answer);
    }
    pause_ms as u32
}

/// Holds a produce request back while its client quota owes more than a pause pays off. Otherwise large batches or new
/// connections would get around the quota. It ends early, or fails, as [`RateCharge::wait_for_turn`] does.
pub(super) async fn wait_for_quota(
    client: &Client<'_, impl Host>,
    quota: &Quota,
    frame_bytes: usize,
    expects_answer: bool,
) -> Result<(), Hangup> {
    let (kafka, users) = (client.kafka, client.kafka.storage().users());
    // An operator may have lifted the quota.
    let generation = || users.map(|users| users.generation());
    let seen = generation();
    while quota.charge(0, kafka.host.now_ms()) > PAUSE_MAX_MS && generation() == seen {
        if kafka.host.is_stopping() || frame_bytes > RESERVED_BYTES && kafka.memory.is_short() {
            break;
        }
        if expects_answer && client.is_leaving.get() {
            return Err(Hangup::Routine("it has left while it was throttled"));
        }
        delays::report(client, Limit::ProducerQuota, None, CHECK_MS);
        client.pause(Duration::from_millis(CHECK_MS)).await;
    }
    Ok(())
}

/// Holds a produce request back while a topic's `maxSize` has no room for its records.
///
/// # Errors
/// The client expects an answer, and has left or holds memory that others need. It will send the batches again.
pub(super) async fn wait_for_room(
    client: &Client<'_, impl Host>,
    tenant: TenantId,
    arrival: &Arrival,
    frame_bytes: usize,
    expects_answer: bool,
) -> Result<(), Hangup> {
    let (kafka, mut pause_ms) = (client.kafka, ROOM_CHECK_MIN_MS);
    while kafka.storage().is_full(tenant, arrival).await {
        let must_end = kafka.host.is_stopping() || frame_bytes > RESERVED_BYTES && kafka.memory.is_short();
        if expects_answer && (must_end || client.is_leaving.get()) {
            return Err(Hangup::Routine("its topic is full"));
        }
        if must_end {
            break;
        }
        client.throttle.has_delayed_unacked.update(|has_delayed| has_delayed || !expects_answer);
        delays::report(client, Limit::MaxSize, Some(&arrival.queue), pause_ms);
        client.pause(Duration::from_millis(pause_ms)).await;
        pause_ms = CHECK_MS.min(2 * pause_ms);
    }
    Ok(())
}

/// The charge for the batches of a request. It is taken back if this is dropped before it is confirmed.
pub(super) struct RateCharge<'c, H: Host> {
    client: &'c Client<'c, H>,
    tenant: TenantId,
    usage: Option<DurableUsage>,
    /// When it last read the clock, when the batches may be stored, and when they are paid for.
    now_ms: Millis,
    turn_ms: Millis,
    paid_ms: Millis,
}

impl<'c, H: Host> RateCharge<'c, H> {
    pub(super) fn new(client: &'c Client<'c, H>, tenant: TenantId, usage: DurableUsage) -> Self {
        let (debt, now_ms) = (client.kafka.storage().charge(tenant, usage), client.kafka.host.now_ms());
        let wait_ms = if client.throttle.is_in_step.get() { 0 } else { debt.before_ms };
        // The requests of a client that has closed its connection start at once, so its pause may not be over.
        let turn_ms = client.throttle.paused_until_ms.get().max(now_ms + wait_ms);
        Self { client, tenant, usage: Some(usage), now_ms, turn_ms, paid_ms: now_ms + debt.after_ms }
    }

    /// Waits until the batches may be stored. The wait ends early if the node stops, or needs the request's memory.
    ///
    /// # Errors
    /// The client expects an answer, and has left. It will send the batches again, so they must not be stored.
    pub(super) async fn wait_for_turn(&mut self, frame_bytes: usize, expects_answer: bool) -> Result<(), Hangup> {
        let (client, kafka) = (self.client, self.client.kafka);
        if !expects_answer && self.now_ms < self.paid_ms {
            client.throttle.has_delayed_unacked.set(true);
        }
        while self.now_ms < self.turn_ms {
            if kafka.host.is_stopping() || frame_bytes > RESERVED_BYTES && kafka.memory.is_short() {
                break;
            }
            client.throttle.paused_until_ms.set(self.turn_ms);
            let wake_ms = client.throttle.wake_ms(self.now_ms);
            // Otherwise this is the rest of a pause, which was reported when it began.
            if !client.throttle.is_in_step.get() {
                delays::report(client, Limit::TenantRate, None, wake_ms - self.now_ms);
            }
            let pause = rt::sleep_until(kafka.host.instant(wake_ms));
            Box::pin(client.waiting(Wait::For(Cause::Turn), pause)).await;
            if expects_answer && client.is_leaving.get() && !kafka.host.is_stopping() {
                return Err(Hangup::Routine("it has left while it was throttled"));
            }
            self.now_ms = kafka.host.now_ms();
            self.paid_ms = self.paid_ms.min(self.now_ms + owed_ms(client, self.tenant));
            self.turn_ms = self.turn_ms.min(self.paid_ms);
            client.throttle.paused_until_ms.set(self.now_ms);
        }
        Ok(())
    }

    /// Keeps the charge, because storage has the batches. Starts the connection's pause, and returns its length.
    pub(super) fn confirm(mut self) -> u64 {
        let (throttle, owed_ms) = (&self.client.throttle, self.paid_ms.saturating_sub(self.now_ms));
        let pause_ms = owed_ms.min(PAUSE_MAX_MS);
        // The connection has read the clock earlier, and would take the present for a pause.
        throttle.paused_until_ms.set(if pause_ms == 0 { 0 } else { self.now_ms + pause_ms });
        throttle.is_in_step.set(pause_ms == owed_ms);
        if pause_ms > 0 {
            delays::report(self.client, Limit::TenantRate, None, pause_ms);
        }
        self.usage = None;
        pause_ms
    }
}

impl<H: Host> Drop for RateCharge<'_, H> {
    fn drop(&mut self) {
        if let Some(usage) = self.usage {
            self.client.kafka.storage().refund(self.tenant, usage);
        }
    }
}
