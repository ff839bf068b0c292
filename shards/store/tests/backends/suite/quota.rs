//! Tenants' limits for durable queues, what tenants use, and surveys.

use queen_contracts::{
    Control, ControlAsk, DurableLimits, DurableUsage,
    observation::Backlog,
    queries::{
        reads::{ListUsage, SurveyPartitions},
        writes::AddUsage,
    },
    survey::{GroupFindings, SurveyFindings, SurveyPage},
};
use queen_ids::TenantId;
use queen_model::{
    row::{DeadLetter, QUEUE_MODE},
    store::{Admin, Batch, Create, CursorWrite},
};

use super::control::control;
use crate::{
    rig,
    rig::{Rig, SEGMENT_BYTES, TENANT, cursor, id},
};

const OTHER: TenantId = TenantId([9; 16]);

fn by_tenant(mut rows: Vec<(TenantId, DurableUsage)>) -> Vec<(TenantId, DurableUsage)> {
    rows.sort_unstable_by_key(|(tenant, _)| *tenant);
    rows
}

async fn survey(rig: &Rig, page: SurveyPage) -> SurveyFindings {
    rig.query(SurveyPartitions { page }).await
}

pub fn first_page(limit: u32, measured: &[TenantId]) -> SurveyPage {
    SurveyPage { after: Default::default(), limit, measured: measured.to_vec(), only: None }
}

/// The backlogs of a group, added up. The age is replaced by whether there is one.
fn backlog(findings: &SurveyFindings, group: &str) -> Option<(bool, u64, u64)> {
    let of_group = findings.groups.iter().filter(|found| &*found.group == group).map(|found| found.backlog);
    let sum = of_group.reduce(|mut sum: Backlog, other| {
        sum.add(other);
        sum
    });
    sum.map(|sum| (sum.oldest_age_us > 0, sum.pending, sum.dead))
}

pub async fn durable_limits_are_replaced_as_a_whole_and_leave_grants_alone(rig: &Rig) {
    let limits = DurableLimits {
        max_msgs_per_sec: Some(1),
        max_bytes_per_sec: Some(2),
        max_stored_bytes: Some(3),
        max_connections: Some(4),
        max_waiting_pops: Some(5),
        max_spool_bytes: Some(6),
    };
    let stored = |limits| Control { durable_limits: [(TENANT, limits)].into(), ..Control::default() };
    let most = DurableLimits { max_stored_bytes: Some(i64::MAX.cast_unsigned()), ..DurableLimits::default() };
    let asked = DurableLimits { max_stored_bytes: Some(u64::MAX), ..most };
    for (asked, kept) in [(limits, limits), (asked, most), (DurableLimits::default(), DurableLimits::default())] {
        let put = || ControlAsk::PutDurableLimits(TENANT, asked);
        assert_eq!(control(rig, put()).await, (stored(kept), true));
        assert_eq!(control(rig, put()).await, (stored(kept), false));
        assert_eq!(control(rig, ControlAsk::Load).await, (stored(kept), false));
    }
    assert!(!control(rig, ControlAsk::RemoveGrant(TENANT)).await.1);
    assert_eq!(control(rig, ControlAsk::RemoveDurableLimits(TENANT)).await, (Control::default(), true));
    assert_eq!(control(rig, ControlAsk::RemoveDurableLimits(TENANT)).await, (Control::default(), false));
}

pub async fn what_tenants_use_is_added_up_and_listed_in_pages(rig: &Rig) {
    let used = |requests, messages, bytes| DurableUsage { requests, messages, bytes };
    let first = vec![(OTHER, used(1, 0, 0)), (TENANT, used(1, 2, 3))];
    assert_eq!(by_tenant(rig.query(AddUsage { used: first }).await), [(TENANT, used(1, 2, 3)), (OTHER, used(1, 0, 0))]);
    let sum = by_tenant(rig.query(AddUsage { used: vec![(TENANT, used(10, 20, 30))] }).await);
    assert_eq!(sum, [(TENANT, used(11, 22, 33))]);
    let page = async |after, limit| by_tenant(rig.query(ListUsage { after, limit }).await);
    assert_eq!(page(None, 10).await, [(TENANT, used(11, 22, 33)), (OTHER, used(1, 0, 0))]);
    assert_eq!(page(None, 1).await, [(TENANT, used(11, 22, 33))]);
    assert_eq!(page(Some(TENANT), 10).await, [(OTHER, used(1, 0, 0))]);
    assert_eq!(page(Some(OTHER), 10).await, []);
}

pub async fn a_survey_finds_the_backlog_of_every_group(rig: &Rig) {
    let partition = rig.partition("q").await;
    rig.append(&partition, 0, 4).await.expect("stored");
    let all = async || survey(rig, first_page(10, &[])).await;
    let findings = all().await;
    assert_eq!(findings.groups.iter().map(|found| (&*found.name, found.is_known)).collect::<Vec<_>>(), [("q", false)]);
    assert_eq!(backlog(&findings, QUEUE_MODE), Some((true, 4, 0)));

    let group = |name: &str, from_us| Create::Group {
        queue: partition.queue,
        group: name.into(),
        mode: "timestamp".into(),
        from_us,
        conflation: false,
    };
    rig.create(vec![group("new", None), group("all", Some(0))]).await;
    let findings = all().await;
    assert_eq!(backlog(&findings, "new"), Some((false, 0, 0)));
    assert_eq!(backlog(&findings, "all"), Some((true, 4, 0)));

    rig.append(&partition, 4, 10).await.expect("stored");
    let cursors = vec![cursor(&partition, "all", 10), cursor(&partition, "pinned", 3)];
    rig.commit(Batch { cursors, ..Batch::default() }).await;
    let findings = all().await;
    assert_eq!(backlog(&findings, "new"), Some((true, 6, 0)));
    assert_eq!(backlog(&findings, "all"), Some((false, 0, 0)));
    assert_eq!(backlog(&findings, "pinned"), Some((true, 7, 0)));
    let is_known = |GroupFindings { group, is_known, .. }: &GroupFindings| *is_known == (&**group != QUEUE_MODE);
    assert!(findings.groups.iter().all(is_known), "{findings:?}");

    let letter = DeadLetter {
        id: id(),
        partition: partition.id,
        offset: 3,
        group: "pinned".into(),
        transaction_id: "t".into(),
        error: "e".into(),
        retries: 0,
        record: vec![0],
        encrypted_in: None,
    };
    let passed = CursorWrite { expect: Some(1), version: 2, ..cursor(&partition, "pinned", 4) };
    rig.commit(Batch { cursors: vec![passed], dead: vec![(0, letter)], ..Batch::default() }).await;
    assert_eq!(backlog(&all().await, "pinned"), Some((true, 6, 1)));
}

pub async fn a_survey_measures_only_what_is_kept_for_the_tenants_that_are_named(rig: &Rig) {
    let partition = rig.partition("q").await;
    rig.append(&partition, 0, 4).await.expect("stored");
    rig.append(&partition, 4, 10).await.expect("stored");
    let bytes = async |tenants: &[TenantId]| survey(rig, first_page(10, tenants)).await.bytes;
    assert_eq!(bytes(&[TENANT, OTHER]).await, [(TENANT, 2 * SEGMENT_BYTES)]);
    assert_eq!(bytes(&[OTHER]).await, []);
    rig.sql("UPDATE @partition SET log_start = 4");
    assert_eq!(bytes(&[TENANT]).await, [(TENANT, SEGMENT_BYTES)]);
    rig.admin(Admin::Delete { tenant: TENANT, name: "q".into() }).await;
    assert_eq!(bytes(&[TENANT]).await, []);
}

pub async fn a_survey_reads_every_partition_once(rig: &Rig) {
    for name in ["a", "b"] {
        let queue = rig.queue(name).await;
        rig.create((0..5).map(|at| rig::partition(queue.id, &format!("p{at}"))).collect()).await;
    }
    let (mut page, mut partitions, mut pages) = (first_page(4, &[]), 0, 0);
    loop {
        let findings = survey(rig, page.clone()).await;
        partitions += findings.groups.len();
        pages += 1;
        let Some(end) = findings.end else { break };
        page.after = end;
        assert!(pages < 5, "{page:?}");
    }
    // PostgreSQL adds up the partitions of a queue on a page: 4 of the first queue, 1 and 3, and 2 of the second.
    assert!((4..=10).contains(&partitions), "{partitions}");
    assert_eq!(pages, 3);
}
