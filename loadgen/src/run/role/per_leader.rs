//! A consumer of a Kafka cluster. It fetches from each broker that leads a partition of its topic, independently.

use std::sync::Arc;

use super::{Loss, Role};
use crate::{
    driver::{Driver, Event},
    leaders::Leaders,
    run::core::Core,
};

struct PerLeader {
    leaders: Arc<Leaders>,
    topic: String,
    roles: Vec<Box<dyn Role>>,
    link: usize,
}

/// Makes a consumer's role once for each link.
pub(super) fn consumer(topic: &str, core: &Core, new: impl Fn() -> Box<dyn Role>) -> Box<dyn Role> {
    let Some(leaders) = core.plan.leaders.clone() else { return new() };
    let roles = leaders.brokers().iter().map(|_| new()).collect();
    Box::new(PerLeader { leaders, topic: topic.to_owned(), roles, link: 0 })
}

impl Role for PerLeader {
    fn select_link(&mut self, link: usize) {
        self.link = link;
    }

    fn on_event(&mut self, event: Event<'_>, core: &mut Core) {
        self.roles[self.link].on_event(event, core);
    }

    fn send(&mut self, driver: &mut dyn Driver, out: &mut Vec<u8>, core: &mut Core) {
        if self.leaders.led_by(&self.topic, self.link).next().is_some() {
            self.roles[self.link].send(driver, out, core);
        }
    }

    fn on_loss(&mut self, loss: &Loss, core: &mut Core) -> u64 {
        self.roles[self.link].on_loss(loss, core)
    }

    fn deadline_ns(&self, timeout_ns: u64) -> Option<u64> {
        self.roles[self.link].deadline_ns(timeout_ns)
    }
}
