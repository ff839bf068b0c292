//! The part of the reports about object storage. It is made of figures in memory, so no report waits for the bucket.

use queen_contracts::tier::{DirectFigures, TierFigures, TierPhase};
use queen_wire::json::write::member;

use super::exposition::Page;
use crate::http::reply::append_counts;

/// Appends the members of `tier`.
pub(super) fn append(tier: &TierFigures, body: &mut Vec<u8>) {
    member(body, "location").text(&tier.location);
    member(body, "phase").plain(tier.phase.name());
    member(body, "problem").or_null(tier.problem.as_deref(), |value, problem| value.text(problem));
    let sizes = [
        ("objects", tier.counts.objects),
        ("bytes", tier.counts.bytes),
        ("liveBytes", tier.counts.live_bytes),
        ("openObjects", tier.counts.open),
        ("condemnedObjects", tier.counts.condemned),
        ("condemnedBytes", tier.counts.condemned_bytes),
        ("localBytes", tier.local_bytes),
    ];
    append_counts(body, &sizes);
    member(body, "localBytesMax").or_null(tier.local_bytes_max, |value, bytes| value.number(bytes));
    let reads = [
        ("reads", tier.reads),
        ("failedReads", tier.failed_reads),
        ("missingReads", tier.missing_reads),
        ("damagedReads", tier.damaged_reads),
    ];
    append_counts(body, &reads);
    member(body, "directWrites").object(|body| append_direct(&tier.direct, body));
}

fn append_direct(direct: &DirectFigures, body: &mut Vec<u8>) {
    let counts = [
        ("uploads", direct.objects),
        ("bytes", direct.bytes),
        ("repeatedUploads", direct.skipped_objects),
        ("fallbacks", direct.fallback_batches),
        ("fallbackBytes", direct.fallback_bytes),
    ];
    append_counts(body, &counts);
    member(body, "fallingBack").boolean(direct.problem.is_some());
    member(body, "reason").or_null(direct.problem.as_deref(), |value, problem| value.text(problem));
}

pub(super) fn write_families(tier: &TierFigures, page: &mut Page) {
    write_state(tier, page);
    write_work(tier, page);
    write_direct(&tier.direct, page);
}

fn write_state(tier: &TierFigures, page: &mut Page) {
    let (name, counts) = ("queen_tier_phase", &tier.counts);
    page.family(name, "gauge", "This broker's tiering phase: 1 for the current one, 0 for the others.");
    for phase in TierPhase::ALL {
        page.sample(name, &[("phase", &phase.name())], u8::from(phase == tier.phase));
    }
    let name = "queen_tier_objects";
    page.family(name, "gauge", "Objects of all brokers: reserved for uploads, in use, or awaiting deletion.");
    for (state, objects) in [("open", counts.open), ("sealed", counts.objects), ("condemned", counts.condemned)] {
        page.sample(name, &[("state", &state)], objects);
    }
    let name = "queen_tier_bytes";
    page.family(name, "gauge", "Size of the objects that are in use, or await deletion.");
    for (state, bytes) in [("sealed", counts.bytes), ("condemned", counts.condemned_bytes)] {
        page.sample(name, &[("state", &state)], bytes);
    }
    page.singles(&[
        (
            "queen_tier_live_bytes",
            "Bytes in sealed objects that were still needed at the last check.",
            counts.live_bytes,
        ),
        ("queen_tier_local_bytes", "The size that QUEEN_TIER_LOCAL_BYTES limits.", tier.local_bytes),
        ("queen_tier_read_memory_bytes", "Memory that reads from the bucket take.", tier.read_memory_bytes),
    ]);
    if let Some(bytes) = tier.local_bytes_max {
        page.single("queen_tier_local_bytes_max", "QUEEN_TIER_LOCAL_BYTES, if it is set.", bytes);
    }
}

fn write_work(tier: &TierFigures, page: &mut Page) {
    page.singles(&[
        ("queen_tier_uploaded_objects_total", "Objects uploaded, without direct writes.", tier.uploaded_objects),
        ("queen_tier_uploaded_bytes_total", "Bytes uploaded, without direct writes.", tier.uploaded_bytes),
        ("queen_tier_deleted_objects_total", "Objects that this broker has deleted.", tier.deleted_objects),
        ("queen_tier_recalled_bytes_total", "Bytes recalled from the bucket to the database.", tier.recalled_bytes),
        ("queen_tier_failed_steps_total", "Steps of tiering that have failed and are retried.", tier.failed_steps),
        ("queen_tier_hedged_requests_total", "Slow requests to the bucket that were sent again.", tier.hedged_requests),
        ("queen_tier_reads_total", "Range reads that this broker has sent to the bucket.", tier.reads),
        ("queen_tier_read_bytes_total", "Bytes that readers have consumed from range reads.", tier.read_bytes),
    ]);
    let name = "queen_tier_read_errors_total";
    page.family(name, "counter", "Failed reads: the bucket was unavailable, or an object is missing or damaged.");
    let errors = [("unavailable", tier.failed_reads), ("missing", tier.missing_reads), ("damaged", tier.damaged_reads)];
    for (reason, reads) in errors {
        page.sample(name, &[("reason", &reason)], reads);
    }
}

fn write_direct(direct: &DirectFigures, page: &mut Page) {
    page.singles(&[
        ("queen_tier_direct_uploads_total", "Batches that went straight to the bucket.", direct.objects),
        ("queen_tier_direct_bytes_total", "Bytes that went straight to the bucket.", direct.bytes),
        (
            "queen_tier_direct_repeated_uploads_total",
            "Direct uploads with a segment that had to be written again, as after a conflict between brokers.",
            direct.skipped_objects,
        ),
        (
            "queen_tier_direct_fallbacks_total",
            "Batches that were meant for the bucket, and went to the database.",
            direct.fallback_batches,
        ),
        (
            "queen_tier_direct_fallback_bytes_total",
            "Bytes that were meant for the bucket, and went to the database.",
            direct.fallback_bytes,
        ),
        (
            "queen_tier_direct_falling_back",
            "1 while direct writes fall back to the database.",
            direct.problem.is_some().into(),
        ),
    ]);
}
