//! Holds producers to the rates of their tenant and the `maxSize` of their topics, and all clients to their client quotas, by
//! delay alone (KIP-219).
//!
//! A request is stored and answered on credit. Then its connection pauses until the debt is paid. A client could escape that
//! by connecting anew, so a client quota gives only five minutes of credit, and the first request of a connection waits for
//! the debt of its tenant. So does the one after a pause that was cut short. A tenant is charged before that wait, which
//! lines requests up in the order of their arrival, over all shards. Batches that are refused cost nothing.
//!
//! Refusing instead would lose records that were sent with `acks=0`, use up the retries of other producers, and reorder
//! what they have in flight.

use std::{cell::Cell, time::Duration};

use queen_auth::Quota;
use queen_contracts::DurableUsage;
use queen_ids::TenantId;
use queen_model::bound::Arrival;
use queen_wire::kafka::Api;

use super::{
    Host, Storage,
    client::Client,
    connection::RESERVED_BYTES,
    delays::{self, Limit},
    handlers::Hangup,
    host::Millis,
};

/// The longest pause that a client is told to make.
const PAUSE_MAX_MS: u64 = 30_000;

/// A produce request waits while its client quota owes more than this.
const CREDIT_MAX_MS: u64 = 300_000;

/// How often a wait looks whether it is still needed. An operator may have lifted the limit.
const CHECK_MS: u64 = 250;

/// The first pause of a request whose topic is full. It doubles up to [`CHECK_MS`].
const ROOM_CHECK_MIN_MS: u64 = 4;

/// The longest pause of a connection whose reads storage has throttled. Storage keeps the rate itself: this only keeps a
/// client that ignores `throttle_time_ms` from spinning.
pub(super) const BRAKE_MS: u32 = 250;

/// What a connection has to pay.
#[derive(Default)]
pub(super) struct Throttle {
    paused_until_ms: Cell<Millis>,
    /// Whether it has produced, and its last pause covers all that its tenant owed then.
    is_in_step: Cell<bool>,
    /// Whether it has produced with `acks=0`. Then records that the client takes for sent may wait in the socket.
    pub(super) has_unacked: Cell<bool>,
    /// Until when its [long wait](has_long_wait) is reported.
    reported_until_ms: Cell<Millis>,
    /// Whether storage has throttled the last produce request that it has answered.
    pub(super) was_held: Cell<bool>,
    /// The longest pause that storage has asked for during the current request.
    pub(super) asked_ms: Cell<u32>,
}

impl Throttle {
    /// Whether requests that [carry messages](carries_messages) have to wait now.
    pub(super) fn is_paused(&self, now_ms: Millis) -> bool {
        now_ms < self.paused_until_ms.get()
    }

    /// Starts a pause, or makes it longer.
    pub(super) fn pause_until(&self, end_ms: Millis) {
        self.paused_until_ms.update(|until_ms| until_ms.max(end_ms));
    }

    /// When a throttled connection has to look again: at the end of its pause, or at the next check if that comes first.
    pub(super) fn wake_ms(&self, now_ms: Millis) -> Millis {
        let check_ms = now_ms + CHECK_MS;
        if self.is_paused(now_ms) { self.paused_until_ms.get().min(check_ms) } else { check_ms }
    }
}

/// Whether a frame is a Produce or a Fetch. A pause holds back no other request, unless that is behind one of these.
pub(super) fn carries_messages(frame: &[u8]) -> bool {
    [Api::Produce, Api::Fetch, Api::ShareFetch].iter().any(|api| frame.starts_with(&api.key().to_be_bytes()))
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

/// Pauses the connection for what it owes to a limit. Returns the length of the pause.
pub(super) fn pause(client: &Client<'_, impl Host>, limit: Limit, owed_ms: u64) -> u32 {
    let pause_ms = owed_ms.min(PAUSE_MAX_MS);
    if pause_ms > 0 {
        delays::report(client, limit, None, pause_ms);
        client.throttle.pause_until(client.kafka.host.now_ms() + pause_ms);
    }
    pause_ms as u32
}

/// Takes back the charges for batches that storage has refused. Returns what is left of the connection's pause.
pub(super) fn refund(client: &Client<'_, impl Host>, usage: DurableUsage, quota: Option<&Quota>, bytes: u64) -> u32 {
    let (tenant, now_ms) = (client.credential().tenant, client.kafka.host.now_ms());
    client.kafka.storage().refund(tenant, usage);
    let quota_ms = quota.inspect(|quota| quota.refund(bytes)).map_or(0, |quota| quota.charge(0, now_ms));
    let pause_ms = owed_ms(client, tenant).max(quota_ms).min(PAUSE_MAX_MS);
    client.throttle.paused_until_ms.update(|until_ms| until_ms.min(now_ms + pause_ms));
    pause_ms as u32
}

/// The way of a produce request through the limits. Dropping it before it is confirmed takes its charge back.
pub(super) struct Admission<'c, H: Host> {
    client: &'c Client<'c, H>,
    tenant: TenantId,
    frame_bytes: usize,
    expects_answer: bool,
    room_check_ms: u64,
    /// What the tenant has been charged.
    usage: Option<DurableUsage>,
    /// When it last read the clock, when the batches may be stored, and when they are paid for.
    now_ms: Millis,
    turn_ms: Millis,
    paid_ms: Millis,
}

impl<'c, H: Host> Admission<'c, H> {
    pub(super) fn new(client: &'c Client<'c, H>, tenant: TenantId, frame_bytes: usize, expects_answer: bool) -> Self {
        let (room_check_ms, [now_ms, turn_ms, paid_ms]) = (ROOM_CHECK_MIN_MS, [0; 3]);
        Self { client, tenant, frame_bytes, expects_answer, room_check_ms, usage: None, now_ms, turn_ms, paid_ms }
    }

    /// Whether the batches may be stored now. If not, it has waited for a moment: for the client quota, for room in the
    /// `bounded` topics, or for the tenant's turn. All waits end if the node stops, or needs the request's memory.
    ///
    /// # Errors
    /// The client expects an answer, and has left, or its topic is still full when the wait has to end. It will send the
    /// batches again, so they must not be stored.
    pub(super) async fn step(
        &mut self,
        quota: Option<&Quota>,
        bounded: &mut Vec<Arrival>,
        usage: DurableUsage,
    ) -> Result<bool, Hangup> {
        let (kafka, throttle) = (self.client.kafka, &self.client.throttle);
        if self.usage.is_none() {
            if self.waits_for_quota(quota).await? || self.waits_for_room(bounded).await? {
                return Ok(false);
            }
            let (debt, now_ms) = (kafka.storage().charge(self.tenant, usage), kafka.host.now_ms());
            let wait_ms = if throttle.is_in_step.get() { 0 } else { debt.before_ms };
            // The requests of a client that has closed its connection start at once, so its pause may not be over.
            self.turn_ms = throttle.paused_until_ms.get().max(now_ms + wait_ms);
            (self.usage, self.now_ms, self.paid_ms) = (Some(usage), now_ms, now_ms + debt.after_ms);
        }
        if self.turn_ms <= self.now_ms || self.must_end() {
            return Ok(true);
        }
        throttle.paused_until_ms.set(self.turn_ms);
        let limit = (!throttle.is_in_step.get()).then_some(Limit::TenantRate);
        self.sleep(limit, None, throttle.wake_ms(self.now_ms) - self.now_ms).await?;
        self.now_ms = kafka.host.now_ms();
        self.paid_ms = self.paid_ms.min(self.now_ms + owed_ms(self.client, self.tenant));
        self.turn_ms = self.turn_ms.min(self.paid_ms);
        throttle.paused_until_ms.set(self.now_ms);
        Ok(false)
    }

    async fn waits_for_quota(&self, quota: Option<&Quota>) -> Result<bool, Hangup> {
        let Some(quota) = quota else { return Ok(false) };
        let (throttle, now_ms) = (&self.client.throttle, self.client.kafka.host.now_ms());
        let owed_ms = quota.charge(0, now_ms);
        let limit = (owed_ms > CREDIT_MAX_MS).then_some(Limit::ProducerQuota);
        let waits = (limit.is_some() || owed_ms > 0 && throttle.is_paused(now_ms)) && !self.must_end();
        if waits {
            self.sleep(limit, None, throttle.wake_ms(now_ms) - now_ms).await?;
        }
        Ok(waits)
    }

    /// Removes the topics that have room.
    async fn waits_for_room(&mut self, bounded: &mut Vec<Arrival>) -> Result<bool, Hangup> {
        while let Some(arrival) = bounded.last() {
            let is_full = Box::pin(self.client.kafka.storage().is_full(self.tenant, arrival)).await;
            if is_full && !self.must_end() {
                self.sleep(Some(Limit::MaxSize), Some(&arrival.queue), self.room_check_ms).await?;
                self.room_check_ms = CHECK_MS.min(2 * self.room_check_ms);
                return Ok(true);
            }
            if is_full && self.expects_answer {
                return Err(Hangup::Routine("its topic is full"));
            }
            bounded.pop();
        }
        Ok(false)
    }

    fn must_end(&self) -> bool {
        self.client.kafka.host.is_stopping() || self.frame_bytes > RESERVED_BYTES && self.client.kafka.memory.is_short()
    }

    /// Without a limit, this is the rest of a pause, which was reported when it began.
    async fn sleep(&self, limit: Option<Limit>, topic: Option<&str>, time_ms: u64) -> Result<(), Hangup> {
        if let Some(limit) = limit {
            delays::report(self.client, limit, topic, time_ms);
        }
        self.client.pause(Duration::from_millis(time_ms)).await;
        let has_left = self.expects_answer && self.client.is_leaving.get() && !self.client.kafka.host.is_stopping();
        if has_left { Err(Hangup::Routine("it has left while it was throttled")) } else { Ok(()) }
    }

    /// Keeps the tenant's charge and adds that of the client quota, because storage has the batches. Starts the
    /// connection's pause, and returns its length.
    pub(super) fn confirm(mut self, quota: Option<&Quota>, bytes: u64) -> u32 {
        let (client, tenant_ms) = (self.client, self.paid_ms.saturating_sub(self.now_ms));
        let quota_ms = quota.map_or(0, |quota| quota.charge(bytes, self.now_ms));
        self.usage = None;
        client.throttle.is_in_step.set(tenant_ms <= PAUSE_MAX_MS);
        // The connection has read the clock earlier, and would take the present for a pause.
        client.throttle.paused_until_ms.set(0);
        pause(client, Limit::TenantRate, tenant_ms).max(pause(client, Limit::ProducerQuota, quota_ms))
    }
}

impl<H: Host> Drop for Admission<'_, H> {
    fn drop(&mut self) {
        if let Some(usage) = self.usage {
            self.client.kafka.storage().refund(self.tenant, usage);
        }
    }
}
