//! Puts back the dead letters of one error: a scan finds their ids, which are then settled as if a client had named them.

use queen_model::{id::Uuid, letter::LetterPlace};
use queen_wire::durable::ErrorId;

use super::{REMAINING_MAX, Settling};
use crate::http::{handler::ApiError, reply::StopSignal};

impl Settling {
    /// Returns how many letters are left. That is at least 1 unless the scan has seen that there are none.
    pub(super) async fn settle_by_error(&mut self, error: ErrorId, stop: &StopSignal) -> Result<u64, ApiError> {
        while !self.must_end(stop) {
            let (ids, next) = self.find_next(error).await?;
            if !ids.is_empty() {
                self.selection.ids = Some(ids);
                let has_all = self.settle_pages(stop).await?;
                self.selection.ids = None;
                if !has_all {
                    break;
                }
            }
            let Some(next) = next else { return Ok(0) };
            self.selection.after = next;
        }
        let limit = REMAINING_MAX.into();
        let (left, may_have_more) = self.edge.count_with_error(self.selection.clone(), error, limit, stop).await?;
        Ok(left.clamp(may_have_more.into(), limit))
    }

    /// The next letters with this error, and where to go on after them. Those of one message stay together, or it would be
    /// pushed twice.
    async fn find_next(&mut self, error: ErrorId) -> Result<(Vec<Uuid>, Option<LetterPlace>), ApiError> {
        let (mut scan, mut found) = (self.selection.clone(), Vec::new());
        let next = loop {
            let page = self.edge.scan_errors(&mut scan, Some(error)).await?;
            found.extend(page.letters.iter().map(|&(place, _)| place));
            let Some(end) = page.next else { break None };
            // The next step may find more letters of the message at which this one has ended.
            match found.iter().position(|place| place.is_of_same_message(end)) {
                None => break Some(end),
                Some(0) => {}
                Some(complete) => {
                    found.truncate(complete);
                    break found.last().copied();
                }
            }
        };
        self.selection.until_us = scan.until_us;
        Ok((found.iter().map(|place| place.id).collect(), next))
    }
}
