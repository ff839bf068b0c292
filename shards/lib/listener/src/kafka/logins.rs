//! What a shard keeps for the logins of stored users: the connections to wake when the users change, and the seed of the
//! salts that unknown users get.

use std::{cell::RefCell, rc::Rc};

use queen_auth::{SaltSeed, ScramError, ScramExchange, ScramMechanism, Users};
use queen_runtime as rt;

use crate::net::timeouts::Timeouts;

pub(super) struct Logins {
    pub(super) users: Rc<Users>,
    /// A slot for each connection, without a deadline. All are woken by every change: a connection may have lost its
    /// credential, and a request that waits its rights.
    pub(super) connections: Rc<Timeouts>,
    configured_seed: SaltSeed,
    /// The seed for one generation of the users.
    seed: RefCell<Option<(u64, SaltSeed)>>,
}

impl Logins {
    pub(super) fn new(users: &Rc<Users>, configured_seed: SaltSeed) -> Self {
        let connections = Rc::<Timeouts>::default();
        let woken = Rc::clone(&connections);
        users.watch(move || woken.wake_all());
        Self { users: Rc::clone(users), connections, configured_seed, seed: RefCell::default() }
    }

    /// Takes a client's first message of SCRAM, and returns the answer.
    pub(super) fn start_scram(
        &self,
        mechanism: ScramMechanism,
        message: &[u8],
    ) -> Result<(ScramExchange, String), ScramError> {
        let (table, generation) = (self.users.table(), self.users.generation());
        let known = self.seed.take().filter(|(of, _)| *of == generation);
        let seed = known.map_or_else(|| self.configured_seed.or_of_table(&table), |(_, seed)| seed);
        let started = ScramExchange::start(mechanism, message, &table, &seed, rt::random::bytes());
        self.seed.replace(Some((generation, seed)));
        started
    }
}
