//! Counts what a link has received against the node's budget for requests, and slows it down when that is used up.
//!
//! A link cannot refuse half a message. So when memory is short, links that are in the middle of a large one take turns.

use std::{
    task::{Context, Poll},
    time::{Duration, Instant},
};

use queen_listener::net::requests::{Reservation, Turn, Turns};
use queen_runtime::Deadline;

/// How often a link that waits looks for room.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// How long it waits for each message. The other broker takes a link for dead that is silent for much longer.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// A link takes no turn while it holds no more than this of a message.
const SMALL_BYTES_MAX: usize = 256 << 10;

pub(super) struct Intake {
    reservation: Reservation,
    turns: Turns,
    turn: Option<Turn>,
    /// The end of its waiting, once the current message has had to wait.
    waits_until: Option<Instant>,
    check: Deadline,
}

impl Intake {
    pub(super) fn new(reservation: Reservation, turns: Turns) -> Self {
        Self { reservation, turns, turn: None, waits_until: None, check: Deadline::default() }
    }

    /// Charges the parts of an unfinished message and the bytes behind them. Ready if the link may read on.
    pub(super) fn poll_room(&mut self, cx: &mut Context<'_>, parts_bytes: usize, input_bytes: usize) -> Poll<()> {
        if self.may_read(parts_bytes, input_bytes, Instant::now) {
            return Poll::Ready(());
        }
        self.check.set(Some(Instant::now() + CHECK_INTERVAL));
        self.check.poll(cx)
    }

    fn may_read(&mut self, parts_bytes: usize, input_bytes: usize, now: impl FnOnce() -> Instant) -> bool {
        self.reservation.resize(parts_bytes + input_bytes);
        if parts_bytes <= SMALL_BYTES_MAX {
            (self.turn, self.waits_until) = (None, None);
            return true;
        }
        if self.turn.is_some() || self.reservation.budget().has_room() {
            return true;
        }
        self.turn = self.turns.take();
        let now = now();
        self.turn.is_some() || now >= *self.waits_until.get_or_insert(now + WAIT_MAX)
    }
}

#[cfg(test)]
mod tests {
    use queen_fabric::budget::Pool;
    use queen_listener::net::requests::RequestBudget;

    use super::*;

    #[test]
    fn when_memory_is_short_links_complete_their_messages_in_turn() {
        const PARTS: usize = 600_000;
        let (budget, turns, start) = (RequestBudget::new(&Pool::new(1_000_000), 1), Turns::default(), Instant::now());
        let [mut first, mut second, mut third] = [(); 3].map(|()| Intake::new(budget.reservation(), turns.clone()));
        assert!(first.may_read(PARTS, 0, || start) && second.may_read(PARTS, 0, || start));
        assert!(!first.may_read(PARTS, 0, || start) && !budget.reservation().try_resize(PARTS));
        assert!(third.may_read(SMALL_BYTES_MAX, 100, || start), "small messages pass");
        assert!(!third.may_read(PARTS, 0, || start) && third.may_read(PARTS, 0, || start + WAIT_MAX));
        assert!(second.may_read(0, 0, || start) && first.may_read(PARTS, 0, || start));
    }
}
