//! What happens to a request that the owner of its partition did not serve.
//!
//! A partition can move while a request for it is on its way, and members do not learn of the move at the same moment.
//! So the request is sent again until it reaches the new owner. Clients see a delay instead of an error.

use queen_ephemeral::Millis;

/// How long a request is retried after its first rejection. A pop that waits for messages is retried until its wait
/// ends. It is longer than a [`Gate`](crate::Gate) holds a request, so that one refused there gets another try.
const RETRY_MAX_MS: u64 = 2_000;

/// The pause before a retry. A waiting pop doubles it each time, up to the maximum.
const PAUSE_MIN_MS: u64 = 5;
const PAUSE_MAX_MS: u64 = 200;

/// Why a request was not served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// The node that was asked does not own the partition any more. Nothing was done.
    Moved {
        /// Whether it named the new owner.
        names_owner: bool,
    },
    /// There is no connection to the owner. Nothing was done.
    NotConnected {
        /// Whether the first connection to this member is still being made, or the last one has just ended.
        is_connecting: bool,
    },
    /// The owner is quiet, and its stand-in does not take the request yet. Nothing was done. The caller ends the retries.
    NoStandIn,
    /// The connection was lost before the answer came. The request may have been served.
    ConnectionLost,
}

/// What to do with a rejected request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Redirect {
    /// Send it to the owner that the rejection names.
    Follow,
    /// Find the owner again at this time, and send the request there.
    Retry {
        /// The time, in the caller's milliseconds.
        at_ms: Millis,
    },
    /// Answer the client with an error.
    Fail,
}

/// The redirects of one request.
#[derive(Clone, Debug)]
pub struct Redirects {
    /// When the wait for messages ends, if the request is a pop that waits.
    wait_ends_ms: Option<Millis>,
    rejected_first_ms: Option<Millis>,
    routed_ms: Millis,
    /// Whether the request went to an owner that a rejection named, since it was routed last.
    has_followed: bool,
    pause_ms: u64,
}

impl Redirects {
    /// A request that is about to be routed for the first time.
    #[must_use]
    pub fn new(now_ms: Millis, wait_ends_ms: Option<Millis>) -> Self {
        Self { wait_ends_ms, rejected_first_ms: None, routed_ms: now_ms, has_followed: false, pause_ms: PAUSE_MIN_MS }
    }

    /// The request is sent to the owner, as this node knows the members now.
    pub fn route(&mut self, now_ms: Millis) {
        self.routed_ms = now_ms;
        self.has_followed = false;
    }

    /// Whether the request is a pop whose wait for messages has ended. It gets nothing then, instead of another retry,
    /// which would come without a pause. A node that stops ends all such waits.
    #[must_use]
    pub fn is_wait_over(&self, now_ms: Millis, is_stopping: bool) -> bool {
        self.wait_ends_ms.is_some_and(|end_ms| is_stopping || now_ms >= end_ms)
    }

    /// The request was rejected.
    pub fn reject(&mut self, now_ms: Millis, rejection: Rejection) -> Redirect {
        if rejection == Rejection::NoStandIn {
            return Redirect::Retry { at_ms: now_ms + self.back_off() };
        }
        let first_ms = *self.rejected_first_ms.get_or_insert(now_ms);
        if rejection == (Rejection::Moved { names_owner: true }) && !std::mem::replace(&mut self.has_followed, true) {
            return Redirect::Follow;
        }
        if let Some(end_ms) = self.wait_ends_ms {
            if now_ms > self.routed_ms + PAUSE_MAX_MS {
                // It did wait at an owner: this is another move.
                self.pause_ms = PAUSE_MIN_MS;
            }
            let at_ms = (now_ms + self.back_off()).min(end_ms.max(now_ms));
            // Messages that were on their way on a lost connection are available again.
            return Redirect::Retry { at_ms };
        }
        let may_succeed = match rejection {
            Rejection::Moved { .. } | Rejection::NotConnected { is_connecting: true } | Rejection::NoStandIn => true,
            // A second push would duplicate the first if that was stored.
            Rejection::NotConnected { is_connecting: false } | Rejection::ConnectionLost => false,
        };
        if may_succeed && now_ms < first_ms + RETRY_MAX_MS {
            Redirect::Retry { at_ms: now_ms + PAUSE_MIN_MS }
        } else {
            Redirect::Fail
        }
    }

    fn back_off(&mut self) -> u64 {
        let pause_ms = self.pause_ms;
        self.pause_ms = (2 * pause_ms).min(PAUSE_MAX_MS);
        pause_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOVED: Rejection = Rejection::Moved { names_owner: false };
    const NAMED: Rejection = Rejection::Moved { names_owner: true };
    const CONNECTING: Rejection = Rejection::NotConnected { is_connecting: true };
    const UNREACHABLE: Rejection = Rejection::NotConnected { is_connecting: false };

    #[test]
    fn a_named_owner_is_followed_once_for_each_routing() {
        let mut redirects = Redirects::new(0, None);
        assert_eq!(redirects.reject(10, NAMED), Redirect::Follow);
        assert_eq!(redirects.reject(20, NAMED), Redirect::Retry { at_ms: 25 });
        redirects.route(25);
        assert_eq!(redirects.reject(30, NAMED), Redirect::Follow);
    }

    #[test]
    fn a_request_is_retried_for_two_seconds_while_its_partition_moves() {
        for rejection in [MOVED, CONNECTING] {
            let mut redirects = Redirects::new(0, None);
            assert_eq!(redirects.reject(100, rejection), Redirect::Retry { at_ms: 105 });
            assert_eq!(redirects.reject(2_099, rejection), Redirect::Retry { at_ms: 2_104 });
            assert_eq!(redirects.reject(2_100, rejection), Redirect::Fail);
        }
    }

    #[test]
    fn the_wait_for_a_stand_in_backs_off_and_leaves_the_time_for_a_move() {
        let mut redirects = Redirects::new(0, None);
        let retries = [0, 100, 3_000].map(|now_ms| redirects.reject(now_ms, Rejection::NoStandIn));
        assert_eq!(retries, [5, 110, 3_020].map(|at_ms| Redirect::Retry { at_ms }));
        assert_eq!(redirects.reject(4_000, MOVED), Redirect::Retry { at_ms: 4_005 });
    }

    #[test]
    fn a_request_that_may_have_been_served_is_not_repeated() {
        for rejection in [UNREACHABLE, Rejection::ConnectionLost] {
            assert_eq!(Redirects::new(0, None).reject(0, rejection), Redirect::Fail);
        }
    }

    #[test]
    fn a_pop_that_is_rejected_after_its_wait_is_over_instead_of_being_retried_without_a_pause() {
        let mut redirects = Redirects::new(0, Some(100));
        assert!(!redirects.is_wait_over(99, false) && redirects.is_wait_over(99, true));
        for now_ms in [100, 600] {
            redirects.route(now_ms);
            assert_eq!(redirects.reject(now_ms, CONNECTING), Redirect::Retry { at_ms: now_ms });
            assert!(redirects.is_wait_over(now_ms, false));
        }
        assert!(!Redirects::new(0, None).is_wait_over(600, true), "a request that does not wait has its own limit");
    }

    #[test]
    fn a_waiting_pop_is_retried_until_its_wait_ends() {
        let mut redirects = Redirects::new(0, Some(10_000));
        let mut now_ms = 0;
        let mut pauses = Vec::new();
        for rejection in [MOVED, CONNECTING, UNREACHABLE, Rejection::ConnectionLost, MOVED, MOVED, MOVED] {
            redirects.route(now_ms);
            let Redirect::Retry { at_ms } = redirects.reject(now_ms, rejection) else { panic!("{rejection:?}") };
            pauses.push(at_ms - now_ms);
            now_ms = at_ms;
        }
        assert_eq!(pauses, [5, 10, 20, 40, 80, 160, 200]);
        redirects.route(now_ms);
        assert_eq!(
            redirects.reject(9_998, MOVED),
            Redirect::Retry { at_ms: 10_000 },
            "after a long wait the pause is short"
        );
    }
}
