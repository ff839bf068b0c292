//! Keeps the members of a group while storage is away, if that has no snapshot from which they could be loaded again.
//!
//! A member whose request hangs, or who cannot log in again, sends no heartbeats. So a write shows that storage answers
//! before any session ends, and all sessions start anew if it has not.
//!
//! A broker of a cluster loses its lease, too. It serves nobody until that is back, and until a write has passed the
//! group's fence. That proves that no other coordinator has had the group in between.

use std::mem;

use queen_wire::kafka::ErrorCode;

use super::{Asked, CHECK_MS, Coordinator, FORBIDDEN, GroupRequest, UNAVAILABLE};
use crate::kafka::{
    Host,
    host::Millis,
    storage::{Cause, Refusal},
};

/// A write that takes this long has held up the requests of members, too.
const STALL_MS: u64 = 1000;

/// How storage has answered the last write.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Health {
    Prompt,
    Slow,
    Away,
}

impl Health {
    pub(super) fn of(refusal: Option<&Refusal>, took_ms: u64) -> Self {
        match refusal.map(|refusal| refusal.cause) {
            Some(Cause::Unavailable | Cause::Unreached) => Self::Away,
            _ if took_ms >= STALL_MS => Self::Slow,
            _ => Self::Prompt,
        }
    }

    /// Whether members may have been silent for no fault of theirs. Storage that stays slow is an excuse only once, or
    /// a dead member would keep its partitions for ever.
    fn excuses_silence(self, before: Self) -> bool {
        matches!((before, self), (Self::Away, _) | (_, Self::Away) | (Self::Prompt, Self::Slow))
    }
}

impl<H: Host> Coordinator<'_, H> {
    /// Takes note of how a write has ended.
    pub(super) fn note_health(&mut self, health: Health) {
        if health.excuses_silence(mem::replace(&mut self.health, health)) {
            self.group.renew_sessions(self.kafka.host.now_ms());
        }
        // They have waited for one write in vain. Each might take as long again.
        if health == Health::Away {
            let is_write =
                |asked: &Asked| matches!(asked.request, GroupRequest::Commit { .. } | GroupRequest::Stage { .. });
            self.mailbox.refuse(UNAVAILABLE, is_write);
        }
    }

    /// Writes if a session is about to end.
    pub(super) async fn probe_before_expiry(&mut self, now_ms: Millis) -> Result<(), ErrorCode> {
        if self.group.session_ends_ms().is_some_and(|ends_ms| ends_ms <= now_ms) {
            self.renew_ms = now_ms;
            self.settle(now_ms).await?;
        }
        Ok(())
    }

    /// Returns when the group is known to be still this coordinator's, or has no members to keep.
    pub(super) async fn outlast_lost_lease(&mut self) -> Result<(), ErrorCode> {
        while self.group.members() > 0 && !self.is_undisputed() && !self.kafka.host.is_stopping() {
            match self.reclaim().await {
                Ok(()) => {}
                Err(UNAVAILABLE) => self.turn_away().await,
                // Its token may have ended meanwhile. That is not the answer for members with other ones.
                Err(FORBIDDEN) => return Err(UNAVAILABLE),
                Err(code) => return Err(code),
            }
        }
        Ok(())
    }

    async fn reclaim(&mut self) -> Result<(), ErrorCode> {
        let now_ms = self.kafka.host.now_ms();
        self.kafka.check_coordinator(&self.id.name)?;
        self.renew_ms = now_ms;
        self.write().await?;
        self.since_ms = now_ms;
        self.group.renew_sessions(self.kafka.host.now_ms());
        Ok(())
    }

    /// Tells all who wait to try again, and pauses.
    async fn turn_away(&mut self) {
        let now_ms = self.kafka.host.now_ms();
        for &token in self.waiting.keys() {
            self.group.cancel(token, now_ms);
        }
        self.send_replies().await;
        self.mailbox.refuse(UNAVAILABLE, |_| true);
        self.mailbox.wait(CHECK_MS).await;
    }
}

#[cfg(test)]
mod tests {
    use super::Health::{Away, Prompt, Slow};

    #[test]
    fn an_outage_and_its_end_excuse_silence_but_lasting_slowness_does_not() {
        let writes = [Prompt, Prompt, Away, Away, Prompt, Prompt, Slow, Slow, Prompt];
        let excused = writes.windows(2).map(|pair| pair[1].excuses_silence(pair[0]));
        assert_eq!(Vec::from_iter(excused), [false, true, true, true, false, true, false, false]);
    }
}
