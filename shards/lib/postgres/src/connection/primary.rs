//! Which server is the primary. All open connections lead to it: when another one takes its place, they are cut.

use std::{
    cell::{Cell, RefCell},
    cmp::Ordering,
    rc::{Rc, Weak},
};

use queen_model::kafka::epochs::Restart;

use super::{
    access::Candidate,
    dial::{Address, ConnectError},
    session::{QueryError, Session, Sql},
};
use crate::queries::values::get;

/// The name of a WAL file begins with the timeline.
const HISTORY: Sql = Sql {
    text: "SELECT system_identifier, ('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8))::bit(32)::int8
        FROM pg_control_system()",
    types: &[],
};

/// One run of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Identity {
    started_us: i64,
    /// `None` if the server does not tell, as some managed services do not.
    history: Option<History>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct History {
    /// The same on a primary and on all its standbys.
    system: i64,
    /// Rises with each promotion.
    timeline: i64,
}

/// How a server relates to another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Relation {
    /// It is the same one.
    Same,
    /// It is the same one after a restart.
    Restarted,
    /// It was promoted later.
    Successor,
    /// The other one was promoted later.
    Predecessor,
    /// It is no copy of the other one.
    Unrelated,
    /// One of them does not tell.
    Unknown,
}

impl Identity {
    pub(crate) fn relation_to(self, other: Self) -> Relation {
        match (self.history, other.history) {
            _ if self.started_us == other.started_us => Relation::Same,
            (Some(own), Some(other)) if own.system != other.system => Relation::Unrelated,
            (Some(own), Some(other)) => match own.timeline.cmp(&other.timeline) {
                Ordering::Less => Relation::Predecessor,
                Ordering::Equal => Relation::Restarted,
                Ordering::Greater => Relation::Successor,
            },
            _ => Relation::Unknown,
        }
    }
}

/// Where the primary was found last, and which server it was.
pub(crate) type Location = (Address, Identity);

/// The primary and the connections to it.
#[derive(Default)]
pub(crate) struct Primary {
    location: Cell<Option<Location>>,
    sessions: RefCell<Vec<(Address, Weak<Session>)>>,
    failovers: Cell<u64>,
    /// `None` until the first connection.
    restart: Cell<Option<Restart>>,
    /// Whether a search is repeating its attempts at silent addresses. One at a time does.
    pub(crate) is_redialling: Cell<bool>,
}

impl Primary {
    pub(crate) fn at(location: Option<Location>) -> Self {
        Self { location: Cell::new(location), ..Self::default() }
    }

    pub(crate) fn location(&self) -> Option<Location> {
        self.location.get()
    }

    /// How often another server has taken the primary's place. Each may lack commits that the one before had shown. So
    /// may the same one after a [restart](super::restarts), which counts too.
    pub(crate) fn failovers(&self) -> u64 {
        self.failovers.get()
    }

    pub(crate) fn last_restart(&self) -> Restart {
        self.restart.get().unwrap_or_default()
    }

    /// How a server relates to the primary.
    pub(crate) fn relation_of(&self, identity: Identity) -> Relation {
        self.location().map_or(Relation::Unknown, |(_, primary)| identity.relation_to(primary))
    }

    /// Finds out which server a connection leads to.
    pub(crate) async fn identify(&self, session: &Session, started_us: i64) -> Result<Identity, ConnectError> {
        if let Some((_, known)) = self.location().filter(|(_, known)| known.started_us == started_us) {
            return Ok(known);
        }
        let history = match session.query_quietly(&HISTORY).await {
            Ok(rows) => {
                rows.first().and_then(|row| Some(History { system: get(row, 0).ok()?, timeline: get(row, 1).ok()? }))
            }
            Err(QueryError::ConnectionLost(reason)) => return Err(ConnectError::new(reason)),
            Err(_) => None,
        };
        Ok(Identity { started_us, history })
    }

    /// Takes a server as the primary.
    pub(crate) fn adopt(&self, candidate: Candidate) -> Rc<Session> {
        let Candidate { session, address, identity, restart } = candidate;
        let has_restarted = self.restart.get().is_some_and(|known| known < restart);
        self.restart.set(self.restart.get().max(Some(restart)));
        if self.location().is_some() {
            let relation = self.relation_of(identity);
            if has_restarted || relation != Relation::Same {
                self.cut(|_| true);
            }
            if has_restarted || !matches!(relation, Relation::Same | Relation::Restarted) {
                self.failovers.set(self.failovers.get() + 1);
            }
        }
        self.location.set(Some((address, identity)));
        let mut sessions = self.sessions.borrow_mut();
        sessions.retain(|(_, session)| session.strong_count() > 0);
        sessions.push((address, Rc::downgrade(&session)));
        session
    }

    /// Notes that the server at an address cannot write. Connections that were opened earlier may still read there.
    pub(crate) fn cannot_write(&self, address: Address) {
        self.cut(|other| other == address);
    }

    /// Closes connections by their address. Their statements fail as if they were lost.
    pub(crate) fn cut(&self, is_meant: impl Fn(Address) -> bool) {
        let mut sessions = self.sessions.borrow_mut();
        for (_, session) in sessions.extract_if(.., |(address, _)| is_meant(*address)) {
            session.upgrade().inspect(|session| session.cut());
        }
    }

    /// The open connections.
    pub(crate) fn sessions(&self) -> Vec<Rc<Session>> {
        let sessions = self.sessions.borrow();
        sessions.iter().filter_map(|(_, session)| session.upgrade()).filter(|session| !session.is_closed()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timelines_are_compared_only_within_one_system() {
        let server =
            |started_us, system, timeline| Identity { started_us, history: Some(History { system, timeline }) };
        let primary = server(1, 7, 2);
        assert_eq!(primary.relation_to(primary), Relation::Same);
        assert_eq!(server(2, 7, 2).relation_to(primary), Relation::Restarted);
        assert_eq!(server(2, 7, 3).relation_to(primary), Relation::Successor);
        assert_eq!(server(2, 7, 1).relation_to(primary), Relation::Predecessor);
        assert_eq!(server(2, 8, 1).relation_to(primary), Relation::Unrelated);
        assert_eq!(Identity { started_us: 2, history: None }.relation_to(primary), Relation::Unknown);
    }
}
