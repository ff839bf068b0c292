//! GET dlq/errors: a queue's dead letters, counted by error. Its scan and its cursors also serve a redrive by error.

mod tally;

use std::{
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant},
};

use queen_auth::{Operation, Resource};
use queen_contracts::queries::reads::ScanLetterErrors;
use queen_model::{
    id::Uuid,
    letter::{LetterPlace, LetterSelection},
    letter_errors::ErrorPage,
};
use queen_runtime as rt;
use queen_wire::{
    durable::{ErrorId, ErrorQuery},
    json::write::{Value, member},
};

use self::tally::Tally;
use crate::http::{
    handler::{ApiError, Call, Edge, HandlerResult, Reply, append_array},
    reply::StopSignal,
};

/// The most letters that one step of a scan looks at.
const STEP_LETTERS: u32 = 500;

/// How long a count goes on with further steps.
const COUNT_TIME_MAX: Duration = Duration::from_secs(2);

/// How long a step waits for those of other requests, which may each be waiting for a stalled store.
const TURN_WAIT_MAX: Duration = Duration::from_secs(15);

/// The most errors in a response.
const LISTED_MAX: usize = 100;

impl Edge {
    pub(crate) fn letter_errors(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let query = ErrorQuery::parse(call.request.query).map_err(ApiError::bad_request)?;
        call.guard.check(Operation::Read, Resource::Topic(&query.queue))?;
        let (start, until_us) = parse_cursor(query.after.as_deref())?;
        let mut selection = LetterSelection {
            tenant: call.tenant,
            queue: Arc::from(&*query.queue),
            partition: query.partition.as_deref().map(Arc::from),
            group: query.group.as_deref().map(Arc::from),
            ids: None,
            after: start,
            until_us,
        };
        let (edge, error) = (Rc::clone(self), query.error);
        Ok(call.respond_until_stopped(|stop| async move {
            let (tally, next) = edge.count_errors(&mut selection, error, u64::MAX, &stop).await?;
            Ok(Reply::object(200, |body| {
                member(body, "queue").text(&selection.queue);
                append_tally(body, tally);
                member(body, "start").plain(cursor(start, selection.until_us));
                member(body, "next").or_null(next.map(|next| cursor(next, selection.until_us)), Value::plain);
            }))
        }))
    }

    /// Counts the letters with one error, up to about `limit`. Also returns whether there may be more.
    pub(super) async fn count_with_error(
        &self,
        mut selection: LetterSelection,
        error: ErrorId,
        limit: u64,
        stop: &StopSignal,
    ) -> Result<(u64, bool), ApiError> {
        let (tally, next) = self.count_errors(&mut selection, Some(error), limit, stop).await?;
        Ok((tally.counted(), next.is_some()))
    }

    /// Counts until the limit is reached or the time is up. Then it also returns where it has stopped.
    async fn count_errors(
        &self,
        selection: &mut LetterSelection,
        only: Option<ErrorId>,
        limit: u64,
        stop: &StopSignal,
    ) -> Result<(Tally, Option<LetterPlace>), ApiError> {
        let (started, mut tally, mut memory) = (Instant::now(), Tally::default(), self.requests.reservation());
        loop {
            let page = self.scan_errors(selection, only).await?;
            page.letters.into_iter().for_each(|(_, error)| tally.add(error));
            if page.next.is_none() || tally.counted() >= limit || started.elapsed() >= COUNT_TIME_MAX || stop.is_set() {
                return Ok((tally, page.next));
            }
            if !memory.try_resize(tally.bytes()) {
                return Err(ApiError::buffered());
            }
        }
    }

    /// One step of a scan, which moves the selection on. The first step fixes its time, so that later letters are left out.
    pub(super) async fn scan_errors(
        &self,
        selection: &mut LetterSelection,
        only: Option<ErrorId>,
    ) -> Result<ErrorPage, ApiError> {
        let turn = rt::timeout(TURN_WAIT_MAX, self.serial.letter_scans.turn()).await;
        let _turn = turn.ok_or_else(|| ApiError::overloaded("Too many requests are searching dead letters"))?;
        let mut page = self.query(ScanLetterErrors { selection: selection.clone(), limit: STEP_LETTERS }).await?;
        page.letters.retain(|(_, error)| only.is_none_or(|only| only.0 == error.digest));
        selection.until_us.get_or_insert(page.now_us);
        selection.after = page.next.unwrap_or(selection.after);
        Ok(page)
    }
}

fn append_tally(body: &mut Vec<u8>, tally: Tally) {
    let (counted, is_exact) = (tally.counted(), tally.is_exact());
    let rows = tally.most_frequent(LISTED_MAX);
    member(body, "counted").number(counted);
    append_array(body, "errors", &rows, |body, (error, count)| {
        member(body, "errorId").plain(ErrorId(error.digest).to_string());
        member(body, "error").text(&error.preview);
        member(body, "truncated").boolean(error.is_truncated);
        member(body, "count").number(*count);
    });
    member(body, "other").number(counted - rows.iter().map(|(_, count)| count).sum::<u64>());
    member(body, "exact").boolean(is_exact);
}

/// The text with which any broker can resume a scan: the time at which that began, and a place.
pub(super) fn cursor(after: LetterPlace, until_us: Option<i64>) -> String {
    format!("{}-{}-{}-{}", until_us.unwrap_or(i64::MAX), after.number, after.offset, after.id)
}

/// The place and time in a [`cursor`], or those of a new scan.
pub(super) fn parse_cursor(text: Option<&str>) -> Result<(LetterPlace, Option<i64>), ApiError> {
    let parse = |text: &str| {
        let mut parts = text.splitn(4, '-');
        let until_us = parts.next()?.parse().ok()?;
        let (number, offset) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
        Some((LetterPlace { number, offset, id: Uuid::parse(parts.next()?)? }, Some(until_us)))
    };
    let wrong = || ApiError::bad_request("`after` must be the `start` or `next` of another answer");
    text.map_or_else(|| Ok(Default::default()), |text| parse(text).ok_or_else(wrong))
}
