//! The member `slas` of the live report: the queues with a target, and how well they keep it.

use queen_contracts::ranking::LISTED_MAX;
use queen_wire::json::write::{Value, member};

use crate::shard::live::meters::QueueReading;

/// Appends the first of these queues, or of those among them with one name.
pub(super) fn append(value: Value<'_>, readings: &[QueueReading], only: Option<&str>, has_tenants: bool) {
    let named = readings.iter().filter(|(_, reading)| only.is_none_or(|name| name == &*reading.queue));
    let rows = named.filter_map(|(kind, reading)| Some((kind, reading, reading.sla?)));
    value.array(rows.take(LISTED_MAX), |(kind, reading, sla), value| {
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
                    // Rounded up, so that a rate above 1 stays above it.
                    let burn_rate = (sla.burn_rate(window) * 100.0).ceil() / 100.0;
                    member(body, "burnRate").json(burn_rate.to_string().as_bytes());
                });
            }
        });
    });
}
