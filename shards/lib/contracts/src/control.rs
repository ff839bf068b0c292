//! The switches and grants that operators have set. The store keeps them, and data shards ask the store role for them.

use std::collections::HashMap;

use queen_ids::TenantId;
pub use queen_wire::body::{DurableLimits, Grant};

use crate::features::Features;

/// The switches and grants that operators have set. They are kept in the store, and apply to every broker that uses it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Control {
    /// Whether ephemeral queues are served at all.
    pub ephemeral_enabled: bool,
    /// Whether durable pushes are kept from the database: spooled, or refused.
    pub push_maintenance: bool,
    /// Whether durable pops return nothing.
    pub pop_maintenance: bool,
    /// Whether calls on keys and locks are served.
    pub keys_enabled: bool,
    /// Whether timers may be scheduled.
    pub timers_schedule: bool,
    /// Whether timers fire when they are due.
    pub timers_fire: bool,
    /// The tenants' grants.
    pub grants: HashMap<TenantId, Grant>,
    /// The limits of tenants that may not use durable queues as much as they like.
    pub durable_limits: HashMap<TenantId, DurableLimits>,
    /// The features of the store that are on.
    pub features: Features,
    /// Those of them that are being turned off. They stay on until the store is rid of their data.
    pub leaving: Features,
}

impl Default for Control {
    /// All queues are served, and no tenant has a grant.
    fn default() -> Self {
        Self {
            ephemeral_enabled: true,
            push_maintenance: false,
            pop_maintenance: false,
            keys_enabled: true,
            timers_schedule: true,
            timers_fire: true,
            grants: HashMap::new(),
            durable_limits: HashMap::new(),
            features: Features::NONE,
            leaving: Features::NONE,
        }
    }
}

impl Control {
    /// Sets a switch.
    pub fn set(&mut self, switch: Switch, on: bool) {
        *match switch {
            Switch::Ephemeral => &mut self.ephemeral_enabled,
            Switch::PushMaintenance => &mut self.push_maintenance,
            Switch::PopMaintenance => &mut self.pop_maintenance,
            Switch::Keys => &mut self.keys_enabled,
            Switch::TimersSchedule => &mut self.timers_schedule,
            Switch::TimersFire => &mut self.timers_fire,
        } = on;
    }
}

/// A switch that operators set for all brokers on the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Switch {
    /// Whether ephemeral queues are served.
    Ephemeral,
    /// Whether durable pushes are kept from the database.
    PushMaintenance,
    /// Whether durable pops return nothing.
    PopMaintenance,
    /// Whether calls on keys and locks are served.
    Keys,
    /// Whether timers may be scheduled.
    TimersSchedule,
    /// Whether timers fire when they are due.
    TimersFire,
}

impl Switch {
    /// All switches.
    pub const ALL: [Self; 6] = [
        Self::Ephemeral,
        Self::PushMaintenance,
        Self::PopMaintenance,
        Self::Keys,
        Self::TimersSchedule,
        Self::TimersFire,
    ];

    /// Its name in the store.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Ephemeral => "ephemeral",
            Self::PushMaintenance => "maintenance",
            Self::PopMaintenance => "pop_maintenance",
            Self::Keys => "kv",
            Self::TimersSchedule => "timers_schedule",
            Self::TimersFire => "timers_fire",
        }
    }

    /// The switch with this name in the store, if this version knows it.
    #[must_use]
    pub fn of_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|switch| switch.name() == name)
    }

    /// The value of a switch that was never set. The store has no entry for such a switch.
    #[must_use]
    pub fn default_on(self) -> bool {
        !matches!(self, Self::PushMaintenance | Self::PopMaintenance)
    }
}

/// A request to the store about switches and grants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ControlAsk {
    /// Read them from the database.
    Load,
    /// Read only the features, which costs less.
    LoadFeatures,
    /// Turn these features on, unless a broker that does not know them is connected. Those that were leaving stay.
    Enable(Features),
    /// Begin to turn these [reversible](crate::Feature::is_reversible) features off.
    Disable(Features),
    /// Set a switch.
    Set(Switch, bool),
    /// Give a tenant this grant, in place of an earlier one.
    PutGrant(TenantId, Grant),
    /// Remove a tenant's grant.
    RemoveGrant(TenantId),
    /// Give a tenant these limits for durable queues, in place of earlier ones.
    PutDurableLimits(TenantId, DurableLimits),
    /// Remove a tenant's limits for durable queues.
    RemoveDurableLimits(TenantId),
}
