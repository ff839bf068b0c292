//! Gives data shards the declarations of their queues, if the database was unavailable at their start.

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
        self.database.ask(LoadDeclarations, |role, loaded| {
            role.declarations.is_loading = false;
            loaded.iter().for_each(|all| role.answer_declarations(all));
        });
    }

    /// Answers every waiting shard with the declarations of its slice.
    fn answer_declarations(&mut self, all: &[Declaration]) {
        // The port connects all data shards and the store.
        let shards = self.port.shards() - 1;
        for ticket in std::mem::take(&mut self.declarations.waiting) {
            let owned = |declared: &&Declaration| {
                slice::owner(slice::slice(declared.key.tenant, &declared.key.queue), shards) == ticket.from
            };
            self.port.answer(ticket, StoreAnswer::Declarations(all.iter().filter(owned).cloned().collect()));
        }
    }
}
