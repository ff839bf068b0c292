//! The counters of one queue. They take some 200 bytes, and 1 KiB more with a target.

use std::{ops::AddAssign, sync::Arc};

use queen_ids::TenantId;

use crate::{
    Calls, Compliance, Hour, Tally, Target,
    budget::Budget,
    rates::{RateWindow, Rates},
};

/// Upper bounds of the buckets of a queue's delivery times. They are few, because each is a series for every queue.
pub const BOUNDS_US: [u64; 11] =
    [250, 1_000, 2_500, 5_000, 10_000, 25_000, 100_000, 500_000, 2_500_000, 15_000_000, 300_000_000];

/// Times by [`BOUNDS_US`]. The last bucket has those above all bounds.
pub type Histogram = [u64; BOUNDS_US.len() + 1];

pub(crate) fn bucket_of(time_us: u64) -> usize {
    BOUNDS_US.iter().take_while(|&&bound_us| bound_us < time_us).count()
}

/// What has gone through a queue at this broker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// What was pushed.
    pub pushed: Size,
    /// First deliveries to each group, by their waits.
    pub deliveries: Histogram,
    /// The sum of their waits.
    pub waited_us: u64,
    /// Leases that have expired: of a durable partition, or of an ephemeral message.
    pub expired_leases: u64,
    /// Pushes that were refused for lack of room.
    pub refused_pushes: u64,
}

/// An amount of messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Size {
    /// Their bytes.
    pub bytes: u64,
    /// Their number.
    pub messages: u64,
}

impl AddAssign for Size {
    fn add_assign(&mut self, other: Self) {
        self.bytes += other.bytes;
        self.messages += other.messages;
    }
}

/// Which meters to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Selection {
    /// All.
    All,
    /// Those with a target.
    WithTarget,
    /// The same, without making the store look for targets that other brokers have set.
    WithKnownTarget,
    /// Those of queues that have refused a push in the time that [`Rates`] cover.
    Refusing,
}

/// A queue's meter at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reading {
    /// The queue's tenant.
    pub tenant: TenantId,
    /// Its name.
    pub queue: Arc<str>,
    /// What has gone through it.
    pub traffic: Traffic,
    /// Its calls, if it has had any.
    pub calls: Option<Box<Calls>>,
    /// What it holds, if its engine knows that.
    pub size: Option<Size>,
    /// How well it keeps its target, if it has one.
    pub sla: Option<Compliance>,
    /// The minutes behind that.
    pub hour: Option<Hour>,
    /// Whether it is a durable queue that is known to have no consumer group.
    pub lacks_groups: bool,
    /// Whether more may be overdue: the broker has not watched a replay for long enough to know that it stands still.
    pub is_provisional: bool,
}

/// Adds the reading of another part of the same queue.
impl AddAssign for Reading {
    fn add_assign(&mut self, Self { traffic, calls, size, sla, hour, .. }: Self) {
        if let Some(calls) = calls {
            **self.calls.get_or_insert_default() += *calls;
        }
        self.traffic.pushed += traffic.pushed;
        self.traffic.expired_leases += traffic.expired_leases;
        self.traffic.refused_pushes += traffic.refused_pushes;
        self.traffic.deliveries.iter_mut().zip(traffic.deliveries).for_each(|(sum, count)| *sum += count);
        self.traffic.waited_us = self.traffic.waited_us.saturating_add(traffic.waited_us);
        self.size.iter_mut().zip(size).for_each(|(sum, size)| *sum += size);
        // The parts learn of a new target one after the other.
        if self.sla.map(|own| own.target) != sla.map(|other| other.target) {
            return;
        }
        self.sla.iter_mut().zip(sla).for_each(|(sum, sla)| *sum += sla);
        self.hour.iter_mut().zip(hour).for_each(|(sum, hour)| sum.merge(&hour, Tally::plus));
    }
}

/// Counts what goes through a queue.
#[derive(Debug, Default)]
pub struct Meter {
    traffic: Traffic,
    window: RateWindow,
    budget: Option<Box<Budget>>,
}

impl Meter {
    /// The queue's target.
    #[must_use]
    pub fn target(&self) -> Option<Target> {
        self.budget.as_deref().map(Budget::target)
    }

    /// Sets or removes the target. A different one starts with a full budget.
    pub fn set_target(&mut self, target: Option<Target>, now_us: u64) {
        if target != self.target() {
            self.budget = target.map(|target| Box::new(Budget::new(target, now_us)));
        }
    }

    /// Counts a lease that has expired.
    pub fn lease_expired(&mut self) {
        self.traffic.expired_leases += 1;
    }

    /// Counts a push.
    #[inline]
    pub fn pushed(&mut self, size: Size, now_us: u64) {
        self.window.advance(&self.traffic, now_us);
        self.traffic.pushed += size;
    }

    /// Counts a push that was refused.
    pub fn refused(&mut self, now_us: u64) {
        self.window.advance(&self.traffic, now_us);
        self.traffic.refused_pushes += 1;
    }

    /// Counts messages that a group gets for the first time.
    #[inline]
    pub fn delivered(&mut self, messages: u64, waited_us: u64, now_us: u64) {
        self.window.advance(&self.traffic, now_us);
        self.traffic.deliveries[bucket_of(waited_us)] += messages;
        self.traffic.waited_us = self.traffic.waited_us.saturating_add(waited_us.saturating_mul(messages));
        if let Some(budget) = self.budget_of_deliveries() {
            budget.count(messages, waited_us > budget.target().within_us(), now_us);
        }
    }

    /// Counts messages that a group will never get.
    pub fn dropped(&mut self, messages: u64, now_us: u64) {
        if let Some(budget) = self.budget_of_deliveries() {
            budget.count(messages, true, now_us);
        }
    }

    /// A budget for replies stays empty here. [`CallMeter`](crate::CallMeter)s add to its reading.
    fn budget_of_deliveries(&mut self) -> Option<&mut Budget> {
        self.budget.as_deref_mut().filter(|budget| !budget.target().is_on_replies())
    }

    /// The queue's recent rates.
    #[must_use]
    pub fn rates(&self, now_us: u64) -> Rates {
        self.window.rates(&self.traffic, now_us)
    }

    /// Whether it is among the selected ones.
    #[must_use]
    pub fn is_in(&self, selection: Selection, now_us: u64) -> bool {
        match selection {
            Selection::All => true,
            Selection::WithTarget | Selection::WithKnownTarget => self.budget.is_some(),
            Selection::Refusing => self.traffic.refused_pushes > 0 && self.rates(now_us).refused > 0.0,
        }
    }

    /// Reads it, given the queue's [overdue](Compliance::overdue) messages.
    #[must_use]
    pub fn read(&self, tenant: TenantId, queue: Arc<str>, overdue: Option<u64>, now_us: u64) -> Reading {
        let (sla, hour) = self.budget.as_ref().map(|budget| budget.read(overdue, now_us)).unzip();
        Reading {
            tenant,
            queue,
            traffic: self.traffic,
            calls: None,
            size: None,
            sla,
            hour,
            lacks_groups: false,
            is_provisional: false,
        }
    }
}
