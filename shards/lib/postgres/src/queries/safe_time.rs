//! The safe time: no segment with an earlier timestamp can still appear to statements that begin after it was read.
//!
//! A statement reads the time for its timestamps after its transaction began. So the limit is the start of the oldest open
//! transaction that may be a broker's, or now if there is none.
//!
//! PostgreSQL shows every role that a transaction is open, but not when one of another role began. Such a *hidden* transaction
//! began after the last look that did not find it. That is as safe, and only makes the broker read some changes twice.

use std::{
    cell::{Cell, RefCell},
    collections::HashMap,
    rc::Rc,
};

use queen_runtime::LogLimit;

use super::values::get;
use crate::connection::session::{QueryError, Session, Sql};

const LOG_TARGET: &str = "queen_store::postgres::safe_time";

/// How old a hidden transaction may be at the first look: a little more than the statement timeout.
const UNSEEN_AGE_US: i64 = 31_000_000;

/// Returns an array: the present time, the start of the oldest transaction that is not hidden, and then a number for each hidden
/// one. That has the process in its upper half, and the transaction's id or 0 in its lower.
///
/// Brokers are known by their names, whatever their roles, and their connections that only read do not count. Other programs
/// that may write segments, such as `pg_dump`, only count once they write, unless a pooler replaces the names.
macro_rules! open_transactions {
    () => {
        "SELECT ARRAY[(extract(epoch FROM now()) * 1000000)::int8,
                (extract(epoch FROM least(now(), min(a.xact_start))) * 1000000)::int8]
            || array_agg((a.pid::int8 << 32) | coalesce(a.backend_xid::text::int8, 0)) FILTER (WHERE a.xact_start IS NULL)
        FROM pg_stat_activity a
        WHERE a.datname = current_database() AND a.pid <> pg_backend_pid()
        AND (a.backend_xid IS NOT NULL OR a.backend_xmin IS NOT NULL AND (
            left(a.application_name, 6) IN ('queen ', '') OR left(current_setting('application_name'), 6) <> 'queen '))
        AND left(a.application_name, 10) NOT IN ('queen load', 'queen read')
        AND (left(a.application_name, 6) = 'queen ' OR a.usename = session_user
            OR has_table_privilege(a.usesysid, 'queen.segment'::regclass, 'INSERT'))"
    };
}
pub(super) use open_transactions;

const OPEN: Sql = Sql { text: open_transactions!(), types: &[] };
/// A role of brokers whose sessions are hidden, and this broker's.
const HIDDEN_ROLE: Sql = Sql {
    text: "SELECT quote_ident(usename), quote_ident(current_user) FROM pg_stat_activity
        WHERE datname = current_database() AND left(application_name, 6) = 'queen '
            AND NOT pg_has_role(usesysid, 'USAGE') AND NOT pg_has_role('pg_read_all_stats', 'USAGE') LIMIT 1",
    types: &[],
};

/// What earlier looks at the open transactions have shown.
#[derive(Default)]
pub(crate) struct SafeTime {
    last: RefCell<Rc<Look>>,
    has_named_grant: Cell<bool>,
    grant_checks: LogLimit,
}

#[derive(Default)]
pub(crate) struct Look {
    /// `None` before the first one.
    at_us: Option<i64>,
    /// For each process with a hidden transaction: its id or 0, and a time before its start.
    hidden: HashMap<i64, (u32, i64)>,
}

impl SafeTime {
    /// Reads the safe time.
    pub(crate) async fn read(&self, session: &Session) -> Result<i64, QueryError> {
        let before = self.last_look();
        let open: Vec<i64> = get(&session.query(&OPEN, &[]).await?[0], 0)?;
        Ok(self.of(session, &before, &open).await)
    }

    /// Call it before the next look is sent. One that arrives meanwhile may be the later of the two.
    pub(super) fn last_look(&self) -> Rc<Look> {
        Rc::clone(&self.last.borrow())
    }

    /// The safe time for a result of [`open_transactions`].
    pub(super) async fn of(&self, session: &Session, before: &Look, open: &[i64]) -> i64 {
        let (look, safe_us) = before.followed_by(open);
        let has_hidden = !look.hidden.is_empty();
        self.last.replace(Rc::new(look));
        if has_hidden && !self.has_named_grant.get() && self.grant_checks.admits() {
            self.name_grant(session).await;
        }
        safe_us
    }

    async fn name_grant(&self, session: &Session) {
        let rows = session.query_quietly(&HIDDEN_ROLE).await.unwrap_or_default();
        let Some([Ok(other), Ok(own)]) = rows.first().map(|row| [0, 1].map(|at| get::<&str>(row, at))) else { return };
        self.has_named_grant.set(true);
        tracing::warn!(
            target: LOG_TARGET,
            "PostgreSQL hides the sessions of brokers that log in as {other}, so this one reads some changes twice and cannot end \
             a transaction that hangs; an administrator has to run: GRANT pg_read_all_stats, pg_signal_backend TO {own}"
        );
    }
}

impl Look {
    /// The next look, and its safe time.
    fn followed_by(&self, open: &[i64]) -> (Self, i64) {
        let &[now_us, shown_us, ref hidden @ ..] = open else { unreachable!("the array begins with two times") };
        // A look from the future was taken by another clock.
        let new_since_us = self.at_us.filter(|at_us| *at_us <= now_us).unwrap_or(now_us - UNSEEN_AGE_US);
        let with_start = |&number: &i64| {
            let (process, id) = (number >> 32, number as u32);
            let may_be_same = self.hidden.get(&process).filter(|(known, _)| *known == 0 || *known == id);
            (process, (id, may_be_same.map_or(new_since_us, |(_, since_us)| new_since_us.min(*since_us))))
        };
        let hidden: HashMap<_, _> = hidden.iter().map(with_start).collect();
        let safe_us = hidden.values().map(|(_, since_us)| *since_us).fold(shown_us, i64::min);
        (Self { at_us: Some(now_us), hidden }, safe_us)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The safe time of each look, given its time and the ids of the hidden transactions of processes 1, 2 and so on.
    fn safe_times(looks: &[(i64, &[i64])]) -> Vec<i64> {
        let next = |last: &mut Look, &(now_us, ids): &(i64, &[i64])| {
            let hidden = (1..).zip(ids).map(|(process, id): (i64, _)| (process << 32) | id);
            let safe_us;
            (*last, safe_us) = last.followed_by(&Vec::from_iter([now_us, now_us].into_iter().chain(hidden)));
            Some(safe_us)
        };
        looks.iter().scan(Look::default(), next).collect()
    }

    #[test]
    fn a_hidden_transaction_holds_the_safe_time_at_the_last_look_without_it_however_long_it_lasts() {
        let late_us = 10 * UNSEEN_AGE_US;
        let looks: [(_, &[_]); 5] = [(1, &[]), (2, &[0]), (3, &[7]), (late_us, &[7]), (late_us + 1, &[])];
        assert_eq!(safe_times(&looks), [1, 1, 1, 1, late_us + 1]);
    }

    #[test]
    fn the_safe_time_follows_processes_that_are_never_seen_idle() {
        let looks: [(_, &[_]); 4] = [(1, &[5, 6]), (2, &[7, 8]), (3, &[9, 0]), (4, &[10, 11])];
        assert_eq!(safe_times(&looks), [1 - UNSEEN_AGE_US, 1, 2, 2]);
    }
}
