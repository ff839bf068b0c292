//! Cleans up after operations that have ended.

use queen_coop as coop;

use crate::{Core, Event, Feature, Kind, OpKey, meter::tick};

const EVENTS_KEPT: usize = 32;

impl<F: Feature> Core<F> {
    /// The next thing that the features have to hear of.
    pub(crate) fn next_event(&mut self) -> Option<Event<F>> {
        while self.events.is_empty() {
            let (key, kind) = self.ops.take_ended()?;
            self.clean_up(key, kind);
        }
        self.events.pop_front()
    }

    /// Frees what a burst of events has left.
    pub(crate) fn shrink_events(&mut self) {
        self.events.shrink_to(EVENTS_KEPT);
        self.ops.shrink_ended(EVENTS_KEPT);
    }

    fn clean_up(&mut self, key: OpKey, kind: Kind<F>) {
        self.room.leave(key, &mut self.ops);
        self.commits.direct_mut().cancel_wait(key);
        match kind {
            Kind::Push(push) => {
                // Only a push that has failed still has its parts.
                (0..push.parts.len()).for_each(|part| self.push_order.remove(key, &push.request, part, &mut self.ops));
                coop::drop_all(push.request.parts);
                self.events.push_back(Event::Ended(key, None));
            }
            Kind::Ack(ack) => {
                self.late_acks.ended(&ack);
                ack.request.acks.into_iter().for_each(|_| tick());
            }
            Kind::Pop(pop) => {
                for group in pop.groups {
                    self.groups.get_mut(group).into_iter().for_each(|group| group.wake_next(&mut self.ops));
                }
            }
            Kind::Renew(renew) => self.renewals.ended(&renew),
            Kind::Produce(produce) => self.produce_ended(key, &produce),
            Kind::Fetch(fetch) => self.waitlists.remove_fetch(key, &fetch.awaited),
            Kind::Topic(topic) => {
                self.deadlines.clear_wakeup(topic.until_us, key);
                self.topics.end_watch(key, &topic, &self.cache);
            }
            Kind::Feature(op) => self.events.push_back(Event::Ended(key, Some(op))),
            _ => {}
        }
    }
}
