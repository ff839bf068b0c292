//! POST fetch with times in place of offsets: finds the offsets, and returns no messages.

use queen_contracts::queries::reads::FindSegmentAt;
use queen_model::{
    id::PartitionId,
    kafka::time::TimeTarget,
    request::{FetchError, Fetched},
    segment::SegmentError,
};
use queen_runtime as rt;
use queen_wire::{durable::FetchFrom, json::write::member};

use super::{CORRUPT, FetchPlan, Position, UNKNOWN, append_ends};
use crate::http::handler::{ApiError, Edge, Reply, append_array};

/// The offset and the timestamp of the record that a search by time has found, if any.
type Found = Result<Option<(u64, i64)>, SegmentError>;

impl Edge {
    /// Searches one partition after the other, so that few segments are in memory.
    pub(super) async fn search_by_time(&self, plan: &FetchPlan) -> Result<Reply, ApiError> {
        let bounds = self.fetch_bounds(plan.request(0, 0)).await?;
        let mut found = Vec::with_capacity(bounds.len());
        for (position, fetched) in plan.positions.iter().zip(&bounds) {
            found.push(match fetched.partition.zip(position.time_target()) {
                Some((partition, target)) => self.find_by_time(partition, target).await?,
                None => Ok(None),
            });
        }
        Ok(Reply::object(200, |body| {
            let results = plan.positions.iter().zip(&bounds).zip(&found);
            append_array(body, "entries", results, |body, ((position, fetched), found)| {
                position.append_found(body, fetched, found)
            });
        }))
    }

    async fn find_by_time(&self, partition: PartitionId, target: TimeTarget) -> Result<Found, ApiError> {
        let read = self.store.query_with_room(FindSegmentAt { partition, target });
        let (segments, _room) = read.await.map_err(|failure| ApiError::failed(&failure))?;
        let found = rt::offload(move || target.find_in(&segments)).await;
        Ok(found.inspect_err(|error| tracing::error!(%partition, %error, "cannot search a damaged segment")))
    }
}

impl Position {
    pub(super) fn time_target(&self) -> Option<TimeTarget> {
        match self.from {
            FetchFrom::Offset(_) => None,
            FetchFrom::Time(time_ms) => Some(TimeTarget::From(time_ms)),
            FetchFrom::LatestTime => Some(TimeTarget::Latest),
        }
    }

    /// Appends the members of an entry that has searched by time.
    fn append_found(&self, body: &mut Vec<u8>, fetched: &Fetched, found: &Found) {
        self.append(body, fetched, |_| {});
        append_ends(body, fetched);
        match found {
            _ if fetched.error == Some(FetchError::Unknown) => member(body, "error").plain(UNKNOWN),
            Err(_) => member(body, "error").plain(CORRUPT),
            Ok(found) => member(body, "found").or_null(*found, |value, (offset, time_ms)| {
                value.object(|body| {
                    member(body, "offset").number(offset);
                    member(body, "timestamp").signed(time_ms);
                });
            }),
        }
    }
}
