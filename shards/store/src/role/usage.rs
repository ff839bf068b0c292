//! Counts what tenants ask of durable queues, for their limits and for operators.
//!
//! The counts are kept in memory and added to the database at intervals, which returns the sums over all brokers. So
//! this broker learns what the others have accepted, and its node charges that to the tenants' limits. The bytes that a
//! tenant stores are measured by [surveys](super::survey). What is pushed after that is added to them here.
//!
//! A write that fails is not repeated, because the database may have made it: its counts are lost. So are the last ones
//! of a broker that stops.

use std::{
    collections::HashMap,
    mem,
    time::{Duration, Instant},
};

use queen_contracts::{DurableLimits, DurableUsage, queries::writes::AddUsage, store::StoreEvent};
use queen_coop as coop;
use queen_ids::TenantId;
use queen_model::{
    quota::StoredBytes,
    request::{PushRequest, Request},
    store::StoreFailure,
};

use super::{OnEvent, control::ControlState, queries::Queries};

/// The pause between two writes while tenants have limits, and while none has.
const PAUSE: Duration = Duration::from_secs(1);
const PAUSE_WITHOUT_LIMITS: Duration = Duration::from_secs(10);

/// A pause is at least this many times as long as what came before it. Writes get slower while another client holds an
/// old snapshot of the database.
pub(super) const PAUSE_FACTOR: u32 = 20;

/// The maximum number of tenants in one write. Others have to wait for the next one.
const TENANTS_MAX: usize = 10_000;

/// The limits of all tenants that have some.
pub(super) type Limits = HashMap<TenantId, DurableLimits>;

/// What tenants have used.
#[derive(Default)]
pub(super) struct UsageState {
    /// Tenants with limits or spooled pushes, and those that have used something since the last write.
    tenants: HashMap<TenantId, TenantState>,
    /// Since when there is something to write. `None` while a write is running.
    unwritten_since: Option<Instant>,
    /// What is being written, and since when.
    writing: Option<(Vec<(TenantId, DurableUsage)>, Instant)>,
    /// How long the last write took.
    took: Duration,
}

#[derive(Default)]
struct TenantState {
    /// What it has used at this broker and is not written yet.
    unwritten: DurableUsage,
    /// What it had used at all brokers at the last write, and when that was.
    sum: Option<(DurableUsage, Instant)>,
    stored: Stored,
}

/// The bytes that a tenant stores.
#[derive(Default)]
struct Stored {
    /// The result of the last survey, if there was one.
    measured: Option<StoredBytes>,
    /// What was added after that survey had begun.
    added: StoredBytes,
    /// What was added after the running survey has begun.
    added_during_survey: StoredBytes,
    /// Bytes that wait in the spool, where no survey finds them.
    spooled: u64,
}

impl Stored {
    fn push(&mut self, bytes: u64) {
        self.add(StoredBytes { counted: bytes.cast_signed(), reserved: 0 });
    }

    fn add(&mut self, bytes: StoredBytes) {
        self.added += bytes;
        self.added_during_survey += bytes;
    }

    /// All that is known of, even before the first survey.
    fn known(&self) -> StoredBytes {
        let mut sum = self.measured.unwrap_or_default();
        sum += self.added;
        StoredBytes { counted: sum.counted.max(0) + self.spooled.cast_signed(), reserved: sum.reserved.max(0) }
    }

    fn total(&self) -> Option<u64> {
        self.measured.map(|_| self.known().counted.unsigned_abs())
    }
}

impl UsageState {
    /// Counts a request. If it has messages, returns its tenant, what it uses, and the bytes that count as stored.
    pub(super) fn count(&mut self, request: &Request) -> Option<(TenantId, DurableUsage, u64)> {
        let (tenant, messages) = counted(request)?;
        // Timers count as stored once it is known what they replace.
        let bytes = match request {
            Request::Transaction(transaction) => DurableUsage::of_messages(&transaction.pushes).bytes,
            _ => messages.bytes,
        };
        self.add(tenant, messages).push(bytes);
        (messages.bytes > 0).then_some((tenant, messages, bytes))
    }

    /// Counts a push that a home has stored.
    pub(super) fn count_forwarded(&mut self, tenant: TenantId, messages: DurableUsage) {
        self.add(tenant, messages).push(messages.bytes);
    }

    /// Takes back the messages of a request that was refused, unless their count has been written meanwhile.
    pub(super) fn refund(&mut self, tenant: TenantId, messages: DurableUsage) {
        self.tenants.entry(tenant).and_modify(|state| state.unwritten = state.unwritten - messages);
    }

    /// What a tenant with a limit is known to store.
    pub(super) fn stored(&self, tenant: TenantId) -> StoredBytes {
        self.tenants.get(&tenant).map(|state| state.stored.known()).unwrap_or_default()
    }

    /// Counts a change of the keys, timers or traces of a tenant with a limit.
    pub(super) fn add_stored(&mut self, tenant: TenantId, bytes: StoredBytes) {
        self.tenants.entry(tenant).or_default().stored.add(bytes);
    }

    /// Counts a push that goes to the spool, and returns its bytes.
    pub(super) fn count_spooled(&mut self, push: &PushRequest, report: &OnEvent) -> u64 {
        let messages = DurableUsage::of_messages(&push.parts);
        self.add(push.tenant, messages);
        self.add_spooled(push.tenant, messages.bytes.cast_signed(), report);
        messages.bytes
    }

    /// Changes what a tenant has in the spool, and reports what it stores with that.
    pub(super) fn add_spooled(&mut self, tenant: TenantId, bytes: i64, report: &OnEvent) {
        let stored = &mut self.tenants.entry(tenant).or_default().stored;
        stored.spooled = stored.spooled.saturating_add_signed(bytes);
        if let Some(bytes) = stored.total() {
            report(StoreEvent::Stored { tenant, bytes });
        }
    }

    /// Notes that bytes leave the spool for the database.
    pub(super) fn count_drained(&mut self, tenant: TenantId, bytes: u64) {
        if let Some(TenantState { stored, .. }) = self.tenants.get_mut(&tenant) {
            let moved = bytes.min(stored.spooled);
            stored.spooled -= moved;
            stored.push(moved);
        }
    }

    /// Forgets the bytes that the spool has set aside, and those of its own format.
    pub(super) fn spool_is_empty(&mut self) {
        self.tenants.values_mut().for_each(|state| state.stored.spooled = 0);
    }

    /// Counts a request with these messages, and returns what its tenant stores.
    fn add(&mut self, tenant: TenantId, messages: DurableUsage) -> &mut Stored {
        if self.unwritten_since.is_none() && self.writing.is_none() {
            self.unwritten_since = Some(Instant::now());
        }
        let state = self.tenants.entry(tenant).or_default();
        state.unwritten += DurableUsage { requests: 1, ..messages };
        &mut state.stored
    }

    /// When [`write`](Self::write) is due.
    pub(super) fn due(&self, limits: &Limits) -> Option<Instant> {
        let pause = if limits.is_empty() { PAUSE_WITHOUT_LIMITS } else { PAUSE };
        self.unwritten_since.map(|since| since + pause.max(self.took * PAUSE_FACTOR))
    }

    /// Writes what was counted.
    pub(super) fn write(&mut self, database: &Queries) {
        self.unwritten_since = None;
        let unwritten = self.tenants.iter_mut().filter(|(_, state)| state.unwritten != DurableUsage::default());
        let counts: Vec<_> =
            unwritten.take(TENANTS_MAX).map(|(tenant, state)| (*tenant, mem::take(&mut state.unwritten))).collect();
        if !counts.is_empty() {
            database.ask(AddUsage { used: counts.clone() }, |role, sums| {
                role.usage.written(sums, durable_limits(&role.control), &role.on_event)
            });
            self.writing = Some((counts, Instant::now()));
        }
    }

    /// Takes the outcome of a write, and reports what other brokers have accepted meanwhile.
    fn written(
        &mut self,
        outcome: Result<Vec<(TenantId, DurableUsage)>, StoreFailure>,
        limits: &Limits,
        report: &OnEvent,
    ) {
        let (counts, since) = self.writing.take().expect("an outcome has a write");
        self.took = since.elapsed();
        match outcome {
            Ok(sums) => {
                let counts: HashMap<_, _> = counts.into_iter().collect();
                for (tenant, sum) in sums {
                    coop::spend(1);
                    if let Some(limits) = limits.get(&tenant) {
                        self.compare(tenant, *limits, counts[&tenant], sum, report);
                    }
                }
            }
            Err(failure) => tracing::debug!("lost the counts of what tenants have used: {failure}"),
        }
        let has_more = |state: &TenantState| state.unwritten != DurableUsage::default();
        self.tenants.retain(|tenant, state| limits.contains_key(tenant) || has_more(state) || state.stored.spooled > 0);
        self.unwritten_since = self.tenants.values().any(has_more).then(Instant::now);
    }

    /// Finds out what other brokers have accepted from a tenant since the last write. `own` is what this one has written
    /// now, and `sum` what all have.
    fn compare(
        &mut self,
        tenant: TenantId,
        limits: DurableLimits,
        own: DurableUsage,
        sum: DurableUsage,
        report: &OnEvent,
    ) {
        let now = Instant::now();
        let state = self.tenants.entry(tenant).or_default();
        if let Some((before, since)) = state.sum.replace((sum, now)) {
            let usage = sum - before - own;
            if usage.messages > 0 {
                state.stored.push(usage.bytes);
                report(StoreEvent::UsedElsewhere { tenant, limits, usage, over: now - since });
            }
        }
        if let Some(bytes) = state.stored.total() {
            report(StoreEvent::Stored { tenant, bytes });
        }
    }

    /// Notes that a survey of these tenants begins.
    pub(super) fn begin_survey(&mut self, tenants: &[TenantId]) {
        for tenant in tenants {
            self.tenants.entry(*tenant).or_default().stored.added_during_survey = StoredBytes::default();
        }
    }

    /// Takes the bytes that a survey has found for these tenants, and reports them.
    pub(super) fn surveyed(&mut self, tenants: &[TenantId], found: &HashMap<TenantId, StoredBytes>, report: &OnEvent) {
        for tenant in tenants {
            let stored = &mut self.tenants.entry(*tenant).or_default().stored;
            stored.measured = Some(found.get(tenant).copied().unwrap_or_default());
            stored.added = stored.added_during_survey;
            if let Some(bytes) = stored.total() {
                report(StoreEvent::Stored { tenant: *tenant, bytes });
            }
        }
    }
}

/// The tenants' limits for durable queues.
pub(super) fn durable_limits(control: &ControlState) -> &Limits {
    &control.latest().durable_limits
}

/// The tenant and the new messages of a request, if it is one that counts.
fn counted(request: &Request) -> Option<(TenantId, DurableUsage)> {
    Some(match request {
        Request::Push(push) => (push.tenant, DurableUsage::of_messages(&push.parts)),
        Request::Produce(produce) => (produce.tenant, DurableUsage::of_batches(&produce.parts)),
        Request::Consume(consume) => (consume.tenant, DurableUsage::default()),
        Request::Share(share) => (share.tenant, DurableUsage::default()),
        Request::Transaction(transaction) => (transaction.tenant, DurableUsage::of_transaction(transaction)),
        Request::Pop(pop) => (pop.tenant, DurableUsage::default()),
        Request::Fetch(fetch) => (fetch.tenant, DurableUsage::default()),
        Request::Ack(ack) => (ack.tenant, DurableUsage::default()),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use queen_model::{
        record::{Record, Records},
        request::{PushPart, PushRequest},
    };

    use super::*;

    const TENANT: TenantId = TenantId([7; 16]);

    /// Collects what is reported.
    fn reports() -> (OnEvent, Arc<Mutex<Vec<StoreEvent>>>) {
        let events = Arc::new(Mutex::new(Vec::new()));
        let sink = Arc::clone(&events);
        (Box::new(move |event| sink.lock().expect("no panic").push(event)), events)
    }

    fn push(usage: &mut UsageState) -> DurableUsage {
        let mut records = Records::default();
        records.push(&Record { payload: b"12345", ..Record::default() });
        let parts = vec![PushPart::new("q".into(), "p".into(), records)];
        let pushed = DurableUsage { requests: 1, ..DurableUsage::of_messages(&parts) };
        usage.count(&Request::Push(PushRequest { tenant: TENANT, parts }));
        pushed
    }

    /// Acts as a database with this sum.
    fn write(usage: &mut UsageState, sum: DurableUsage, limits: &Limits, report: &OnEvent) {
        let state = usage.tenants.get_mut(&TENANT).expect("it has used something");
        let counts = vec![(TENANT, mem::take(&mut state.unwritten))];
        usage.writing = Some((counts, Instant::now()));
        usage.written(Ok(vec![(TENANT, sum)]), limits, report);
    }

    #[test]
    fn what_others_have_accepted_is_the_rest_of_the_sum() {
        let (report, events) = reports();
        let limits = DurableLimits { max_msgs_per_sec: Some(5), ..DurableLimits::default() };
        let all = Limits::from([(TENANT, limits)]);
        let mut usage = UsageState::default();
        let mut sum = push(&mut usage);
        write(&mut usage, sum, &all, &report);
        assert_eq!(*events.lock().expect("no panic"), [], "it is unknown when others have accepted the rest");
        let others = DurableUsage { requests: 2, messages: 3, bytes: 50 };
        sum += push(&mut usage);
        sum += others;
        write(&mut usage, sum, &all, &report);
        let events = events.lock().expect("no panic");
        assert!(
            matches!(events[..], [StoreEvent::UsedElsewhere { tenant: TENANT, usage, .. }] if usage == others),
            "{events:?}"
        );
    }

    #[test]
    fn pushes_during_a_survey_are_added_to_its_result() {
        let (report, events) = reports();
        let limits = Limits::from([(TENANT, DurableLimits::default())]);
        let mut usage = UsageState::default();
        push(&mut usage);
        usage.begin_survey(&[TENANT]);
        let during = push(&mut usage);
        usage.surveyed(&[TENANT], &HashMap::from([(TENANT, StoredBytes { counted: 1_000, reserved: 0 })]), &report);
        let after = push(&mut usage);
        write(&mut usage, DurableUsage::default(), &limits, &report);
        let stored = [1_000 + during.bytes, 1_000 + during.bytes + after.bytes];
        let expected = stored.map(|bytes| StoreEvent::Stored { tenant: TENANT, bytes });
        assert_eq!(*events.lock().expect("no panic"), expected);
    }

    #[test]
    fn tenants_without_limits_are_forgotten_once_their_counts_are_written() {
        let (report, _) = reports();
        let limits = Limits::default();
        let mut usage = UsageState::default();
        let sum = push(&mut usage);
        assert!(usage.due(&limits).is_some());
        write(&mut usage, sum, &limits, &report);
        assert!(usage.tenants.is_empty() && usage.due(&limits).is_none());
    }
}
