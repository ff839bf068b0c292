//! The jobs about timers.

use queen_model::{
    store::{Admin, Done, Load, Work},
    timer::{TimerChange, TimerLoad, TimerWrite},
};

use super::meter::Meter;
use crate::{
    rig::TENANT,
    suite::timers::{HOUR_US, change, name, schedule, timers},
};

/// Schedules, reads, fires and postpones `width` timers each, and deletes those that are left with their queue.
pub async fn run_all(meter: &Meter<'_>, queue: &str, width: u64) {
    let queue = &format!("{queue}-timers");
    let names: Vec<_> = (0..2 * width).map(|key| name(queue, &key.to_string())).collect();
    let schedules = names.iter().map(|name| schedule(name.clone(), &name.key, 0));
    let numbers = write(meter, schedules.collect()).await;
    meter.load(2 * width, Load::Timers(TimerLoad::Named(TENANT, names.clone()))).await;
    meter.load(1, Load::Timers(TimerLoad::Peek(TENANT, name("wide", "1000")))).await;
    let page = TimerLoad::Page { tenant: TENANT, queue: "wide".into(), after: Some("5".into()), limit: 10 };
    meter.load(10, Load::Timers(page)).await;
    for from_tenant in [None, Some(TENANT)] {
        let due = TimerLoad::Due { limit: 10, upcoming: 10, counts: true, except: Vec::new(), from_tenant };
        meter.load(10, Load::Timers(due)).await;
    }
    let postpone = TimerChange::Postpone { for_us: HOUR_US, attempts: 1, error: "no".into() };
    let changes = [TimerChange::RemoveInOrder, postpone].into_iter().cycle();
    let writes = names.into_iter().zip(numbers).zip(changes).map(|((name, number), to)| change(name, number, to));
    write(meter, writes.collect()).await;
    meter.admin(width, Admin::Delete { tenant: TENANT, name: queue.as_str().into() }).await;
}

/// Commits each write in a bundle of its own, and returns the new numbers.
async fn write(meter: &Meter<'_>, writes: Vec<TimerWrite>) -> Vec<u64> {
    let bundles: Vec<_> = writes.into_iter().map(|write| timers(vec![write])).collect();
    let done = meter.work(bundles.len() as u64, Work::Bundles(bundles)).await;

    let Done::Bundled(bundled) = done else { panic!("{done:?}") };
    bundled.outcomes.into_iter().flat_map(|outcome| outcome.expect("it fits").numbers).collect()
}
