//! Gives data shards the declarations of their queues, if the database was unavailable at their start, or if they may have
//! missed a change.

use queen_contracts::{
    queries::reads::LoadDeclarations,
    store::{Declaration, StoreAnswer},
};
use queen_fabric::{port::Ticket, slice};
use queen_model::health::Health;

use super::Role;

/// The shards that wait.
#[derive(Default)]
pub(super) struct DeclarationRequests {
    pub(super) waiting: Vec<Ticket>,
    is_loading: bool,
}

impl Role {
    /// Loads them if a shard waits. After a failure it is called again at the next refresh, or once the database is back.
    pub(super) fn load_declarations(&mut self) {
        let DeclarationRequests { waiting, is_loading } = &mut self.declarations;
        if matches!(self.health, Health::Disconnected(_)) || waiting.is_empty() || std::mem::replace(is_loading, true) {
            return;
        }
        // A shard that asks later may know of a declaration that this load misses, and would take it for deleted.
        let asked = waiting.len();
        self.database.ask(LoadDeclarations, move |role, loaded| {
            role.declarations.is_loading = false;
            if let Ok(all) = loaded {
                role.answer_declarations(asked, &all);
                role.load_declarations();
            }
        });
    }

    /// Answers the first waiting shards with the declarations of their slices.
    fn answer_declarations(&mut self, count: usize, all: &[Declaration]) {
        // The port connects all data shards and the store.
        let shards = self.port.shards() - 1;
        for ticket in self.declarations.waiting.drain(..count) {
            let owned = |declared: &&Declaration| {
                slice::owner(slice::slice(declared.key.tenant, &declared.key.queue), shards) == ticket.from
            };
            self.port.answer(ticket, StoreAnswer::Declarations(all.iter().filter(owned).cloned().collect()));
        }
    }
}
