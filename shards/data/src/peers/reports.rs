//! Asks other members for a report. Questions and reports are opaque here: the HTTP layer defines and answers them.

use std::{
    cell::RefCell,
    future::poll_fn,
    rc::Rc,
    time::{Duration, Instant},
};

use futures_util::future::LocalBoxFuture;
use queen_fabric::members::{Member, Members};
use queen_ids::TenantId;
use queen_runtime::timeout;
use queen_wire::peer::{Answer, Ask, ReportAsk, UNSUPPORTED};

use super::{Peers, convert};
use crate::shard::error::{ApiError, Code};

/// The deadline for a report. It leaves the asker time to respond within a second.
pub(super) const REPORT_TIMEOUT: Duration = Duration::from_millis(750);

/// The most reports under way on one link, so that they leave its credit to pushes and pops.
pub(super) const REPORTS_MAX: usize = 16;

/// How long a lost member is named. Its deliveries count towards an SLA for that long.
const LOST_RETENTION: Duration = Duration::from_secs(3600);

/// The most lost members that are remembered.
const LOST_MAX: usize = 64;

/// Answers the questions of other members.
pub(crate) trait Reporter {
    fn answer_member(self: Rc<Self>, tenant: TenantId, ask: ReportAsk) -> LocalBoxFuture<'static, Answer>;
}

/// Answers by the deadline in any case. Until then the request holds a credit of the link, also if the asker has given up.
pub(super) async fn serve(reporter: Rc<dyn Reporter>, tenant: TenantId, ask: ReportAsk) -> Answer {
    let late = || ApiError::new(Code::MemberUnavailable, Missing::late().to_string());
    let answer = timeout(REPORT_TIMEOUT, reporter.answer_member(tenant, ask)).await;
    answer.unwrap_or_else(|| Answer::Refused(convert::peer_refusal(&late())))
}

/// Why there is no report of a member.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Missing {
    #[error("{0}")]
    NoAnswer(String),
    #[error("it runs an older release")]
    OlderRelease,
}

impl Missing {
    pub(crate) fn unreachable() -> Self {
        Self::NoAnswer("it cannot be reached".to_owned())
    }

    fn late() -> Self {
        Self::NoAnswer(format!("it did not answer within {} ms", REPORT_TIMEOUT.as_millis()))
    }

    /// Its name in the API.
    pub(crate) fn word(&self) -> &'static str {
        match self {
            Self::NoAnswer(_) => "noAnswer",
            Self::OlderRelease => "olderRelease",
        }
    }
}

/// The members that the mesh has dropped without an orderly stop, each with the time of that. The latest is first.
#[derive(Default)]
pub(crate) struct LostMembers(RefCell<Vec<(Member, Instant)>>);

impl LostMembers {
    /// Follows a change of the members. A new id at a lost member's address is its replacement.
    pub(super) fn update(&self, before: Option<&Members>, members: &Members, now: Instant) {
        let is_replaced = |former: &Member| members.members.iter().any(|member| member.http_addr == former.http_addr);
        let mut lost = self.0.borrow_mut();
        lost.splice(..0, before.iter().flat_map(|before| &before.members).map(|former| (former.clone(), now)));
        lost.retain(|(former, _)| !members.is_me(former) && !members.is_there(&former.id) && !is_replaced(former));
        lost.truncate(LOST_MAX);
    }

    /// Those that are still named.
    pub(crate) fn list(&self, now: Instant) -> Vec<Member> {
        let lost = self.0.borrow();
        lost.iter().filter(|(_, since)| now < *since + LOST_RETENTION).map(|(member, _)| member.clone()).collect()
    }
}

impl Peers {
    /// The other members, including the lost ones.
    pub(crate) fn other_members(&self) -> Vec<Member> {
        let members = self.mesh.members();
        let present = members.iter().flat_map(|all| all.members.iter().filter(|member| !all.is_me(member)));
        present.cloned().chain(self.lost_members.list(Instant::now())).collect()
    }

    /// Asks another member for a report, and waits for at most [`REPORT_TIMEOUT`].
    pub(crate) async fn fetch_report(&self, id: &str, tenant: TenantId, ask: ReportAsk) -> Result<Vec<u8>, Missing> {
        let link = self.links.get(id).filter(|link| link.is_up() && !link.is_hung_for(self.hung_after()));
        let link = link.ok_or_else(Missing::unreachable)?;
        let exchange = async {
            let _permit = link.reports.acquire().await;
            let sent = link.ask(&convert::request(tenant, Ask::Report(ask)));
            let mut sent = sent.map_err(|error| Missing::NoAnswer(error.message))?;
            poll_fn(|cx| sent.poll(cx)).await.map_err(|_| Missing::unreachable())
        };
        match timeout(REPORT_TIMEOUT, exchange).await.ok_or_else(Missing::late)?? {
            Answer::Replied(report) => Ok(report),
            Answer::Refused(refusal) if refusal.code != UNSUPPORTED => Err(Missing::NoAnswer(refusal.message)),
            _ => Err(Missing::OlderRelease),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The members as `a` sees them. The first letter of an id is its address.
    fn members(ids: &[&str], leaving: &[&str]) -> Members {
        let list = |ids: &[&str]| ids.iter().map(|id| Member::new(id, &id[..1], 1)).collect();
        let (members, leaving) = (list(ids), list(leaving));
        Members { version: 1, members, me: "a".into(), leaving, ..Members::default() }
    }

    #[test]
    fn a_lost_member_is_named_until_it_is_back_or_replaced_or_an_hour_has_passed() {
        let (lost, now, alone) = (LostMembers::default(), Instant::now(), members(&["a"], &["e"]));
        let named = |at| lost.list(at).iter().map(|member| &*member.id).collect::<String>();
        lost.update(Some(&members(&["a", "b", "c", "d", "e"], &[])), &alone, now);
        assert_eq!(named(now), "bcd");
        lost.update(Some(&alone), &members(&["b", "c2"], &[]), now);
        assert_eq!([named(now), named(now + LOST_RETENTION)], ["d", ""]);
    }
}
