//! The member `slas` of the live report: the queues with a target, and how well this broker or the cluster keeps it.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use queen_contracts::ranking::{LISTED_MAX, QueueKind};
use queen_coop as coop;
use queen_sla::cluster::{self, Share};
use queen_wire::json::write::{Value, member};

use crate::shard::live::meters::QueueReading;

/// All queues of the cluster that have a target, the worst first.
pub(super) fn merge<'a>(shares: impl ExactSizeIterator<Item = Option<&'a Share>>) -> Option<Arc<Vec<QueueReading>>> {
    let (answers, known) = (shares.len(), Vec::from_iter(shares.flatten()));
    let mut ranks = BTreeMap::new();
    for (index, (is_durable, mut reading)) in cluster::merge(&known).enumerate() {
        let Some(sla) = &mut reading.sla else { continue };
        // A member without a share is not listed as missing, so the verdict has to show the doubt.
        sla.overdue.take_if(|overdue| *overdue == 0 && known.len() < answers);
        let rank = (Reverse((sla.urgency(), sla.last_1h.messages)), index);
        ranks.insert(rank, (if is_durable { QueueKind::Durable } else { QueueKind::Ephemeral }, Box::new(reading)));
    }
    (!known.is_empty()).then(|| Arc::new(ranks.into_values().inspect(|_| coop::spend(1)).collect()))
}

/// Appends the first of these queues, or of those among them with one name.
pub(super) fn append(value: Value<'_>, readings: &[QueueReading], only: Option<&str>, has_tenants: bool) {
    let named = readings.iter().filter(|(_, reading)| only.is_none_or(|name| name == &*reading.queue));
    value.array(named.take(LISTED_MAX), |reading, value| append_row(value, reading, has_tenants));
}

/// Appends one queue, or null if it has no target.
pub(super) fn append_row(value: Value<'_>, (kind, reading): &QueueReading, has_tenants: bool) {
    value.or_null(reading.sla, |value, sla| {
        value.object(|body| {
            member(body, "name").text(&reading.queue);
            member(body, "tenant").or_null(has_tenants.then(|| reading.tenant.to_string()), Value::plain);
            member(body, "kind").plain(kind.word());
            member(body, "target").text(&sla.target.to_string());
            member(body, "state").plain(sla.state().word());
            member(body, "overdue").or_null(sla.overdue, Value::number);
            for (name, window) in [("last5m", sla.last_5m), ("last1h", sla.last_1h)] {
                member(body, name).object(|body| {
                    member(body, "messages").number(window.messages);
                    member(body, "missed").number(window.missed);
                    append_burn_rate(body, sla.burn_rate(window));
                });
            }
            if sla.calls_1h.messages > 0 {
                member(body, "calls1h").object(|body| {
                    member(body, "calls").number(sla.calls_1h.messages);
                    member(body, "failed").number(sla.calls_1h.missed);
                    append_burn_rate(body, sla.calls_burn_rate());
                });
            }
        });
    });
}

/// Rounded up, so that a rate above 1 stays above it.
fn append_burn_rate(body: &mut Vec<u8>, rate: f64) {
    member(body, "burnRate").json(((rate * 100.0).ceil() / 100.0).to_string().as_bytes());
}
