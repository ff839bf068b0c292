//! Counts links as connections of their tenants. The router's shard does that, because a login may change a link's tenant.

use std::{cell::RefCell, collections::BTreeMap, rc::Rc};

use queen_listener::net::tenant::ConnectionTenant;
use queen_rembus::router::{LinkId, Output};
use queen_wire::websocket::TRY_AGAIN_LATER;

use super::Rembus;
use crate::shard::protocol::LinkEvent;

/// The open links that peers have dialled.
#[derive(Default)]
pub(super) struct LinkTenants(RefCell<BTreeMap<LinkId, ConnectionTenant>>);

impl LinkTenants {
    /// Follows an event. Returns its link if that has to be [counted](Rembus::count_link) once the router has had the event.
    pub(super) fn note(&self, event: &LinkEvent) -> Option<LinkId> {
        match *event {
            LinkEvent::Accepted(link, _) => {
                self.0.borrow_mut().insert(link, ConnectionTenant::default());
                Some(link)
            }
            LinkEvent::Message(link, _) => Some(link),
            LinkEvent::Closed(link, _) => {
                self.0.borrow_mut().remove(&link);
                None
            }
            _ => None,
        }
    }
}

impl Rembus {
    /// Makes a link count for its tenant, or closes it if that has too many connections.
    pub(super) fn count_link(self: &Rc<Self>, link: LinkId) {
        let hub = self.hub();
        let tenant = || hub.queues.catalog.tenant(hub.router.borrow().tenant_of_link(link)?);
        if self.shard.grants.has_durable_limits()
            && let Some(tenant) = tenant()
            && let Some(counted) = hub.link_tenants.0.borrow().get(&link)
            && self.shard.count_connection(counted, tenant).is_err()
        {
            let reason = "the tenant is at its maxConnections";
            self.apply_to_link(Output::Close { link, code: TRY_AGAIN_LATER, reason });
        }
    }
}
