//! From an HTTP response to an answer, within the process's budget for them.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::{
    Response,
    body::{Body, Incoming},
    header::RETRY_AFTER,
};
use queen_fabric::budget::{Pool, PoolPermit};
use queen_runtime as rt;

use super::{Answer, AnswerRoom, QueenConfig, link::reason};

/// Answers up to this size do not count, so that a commit never waits for the answers of fetches.
const UNCHARGED_BYTES: usize = 64 * 1024;

/// What an answer without a length is expected to take.
const GUESSED_BYTES: usize = 8 << 20;

/// How often an answer checks whether there is memory for it. Meanwhile it stays in the socket.
const BUDGET_CHECK: Duration = Duration::from_millis(5);

/// The pause after a 429 that names none, the shortest one, and the longest.
const PAUSE_DEFAULT_MS: u32 = 1_000;
const PAUSE_MIN_MS: u32 = 100;
pub(crate) const PAUSE_MAX_MS: u32 = 30_000;

pub(super) async fn read(
    response: Response<Incoming>,
    config: &QueenConfig,
    room: AnswerRoom,
) -> Result<Answer, String> {
    let (head, incoming) = response.into_parts();
    let (budget, bytes_max) = match room {
        AnswerRoom::Shared => (config.answers.clone(), config.answer_bytes_max),
        AnswerRoom::SharedUpTo(bytes) => (config.answers.clone(), bytes),
        AnswerRoom::Own(bytes) => (Pool::new(bytes as u64), bytes),
    };
    let body = match (ChargedBody::read(incoming, budget, bytes_max).await?, room) {
        (None, AnswerRoom::Shared) => {
            return Err(format!(
                "its answer is larger than the {} MiB that the facade has memory for",
                bytes_max >> 20
            ));
        }
        (Some(mut body), AnswerRoom::Own(_)) => Some(Bytes::from(std::mem::take(&mut body.bytes))),
        (body, _) => body.map(Bytes::from_owner),
    };
    let pause_ms = pause_ms(head.headers.get(RETRY_AFTER).and_then(|value| value.to_str().ok()));
    Ok(Answer { status: head.status.as_u16(), is_unread: body.is_none(), body: body.unwrap_or_default(), pause_ms })
}

/// The pause that `Retry-After` asks for, in seconds or as a date.
fn pause_ms(retry_after: Option<&str>) -> u32 {
    let seconds = |text: &str| match httpdate::parse_http_date(text) {
        Ok(date) => Some(date.duration_since(SystemTime::now()).unwrap_or_default().as_secs_f64()),
        Err(_) => text.parse::<f64>().ok().filter(|seconds| *seconds >= 0.0),
    };
    let asked_ms = retry_after.and_then(seconds).map_or(PAUSE_DEFAULT_MS, |seconds| (seconds * 1000.0) as u32);
    asked_ms.clamp(PAUSE_MIN_MS, PAUSE_MAX_MS)
}

/// The bytes of a body, and what they hold of the budget.
struct ChargedBody {
    bytes: Vec<u8>,
    budget: Pool,
    permit: PoolPermit,
}

impl ChargedBody {
    /// `None` if it has more than `bytes_max`.
    async fn read(mut incoming: Incoming, budget: Pool, bytes_max: usize) -> Result<Option<Self>, String> {
        let length = incoming.size_hint().exact().map_or(0, |bytes| usize::try_from(bytes).unwrap_or(usize::MAX));
        if length > bytes_max {
            return Ok(None);
        }
        let mut body = Self { bytes: Vec::new(), budget, permit: PoolPermit::default() };
        body.make_room(length, length).await?;
        while let Some(frame) = incoming.frame().await {
            if let Ok(data) = frame.map_err(|error| reason(&error))?.into_data() {
                let needed = body.bytes.len() + data.len();
                if needed > bytes_max {
                    return Ok(None);
                }
                body.make_room(needed, bytes_max.min(body.charged_bytes() + GUESSED_BYTES)).await?;
                body.bytes.extend_from_slice(&data);
            }
        }
        body.bytes.shrink_to_fit();
        body.permit.resize(body.permit.units().min(body.bytes.len() as u64));
        Ok(Some(body))
    }

    /// Makes room for `needed` bytes in all, and for `expected` if it has to grow. A body waits only once, and may then
    /// overdraw the budget: bodies that are half read must not wait for each other. They fail if that has gone too far.
    async fn make_room(&mut self, needed: usize, expected: usize) -> Result<(), String> {
        if needed > self.charged_bytes().max(UNCHARGED_BYTES) {
            let wanted = needed.max(expected);
            if self.charged_bytes() > 0 && self.budget.overdrawn() > self.budget.total() {
                return Err("the facade has no memory for its answer now".to_owned());
            }
            // Taking is atomic, so only one body gets the last of the budget.
            while self.charged_bytes() == 0 {
                self.permit = PoolPermit::up_to(&self.budget, wanted as u64);
                if self.charged_bytes() == 0 {
                    rt::sleep(BUDGET_CHECK).await;
                }
            }
            self.permit.resize(wanted as u64);
        }
        self.bytes.reserve_exact(needed.max(self.charged_bytes()) - self.bytes.len());
        Ok(())
    }

    fn charged_bytes(&self) -> usize {
        self.permit.units() as usize
    }
}

impl AsRef<[u8]> for ChargedBody {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_is_what_the_proxy_asks_for_within_limits() {
        let texts = ["2", "0.5", "0", "3600", "1e99", "-1", "soon", "NaN"];
        assert_eq!(texts.map(|text| pause_ms(Some(text))), [2000, 500, 100, 30_000, 30_000, 1000, 1000, 1000]);
        let dates = ["Sun, 06 Nov 1994 08:49:37 GMT", "Fri, 31 Dec 9999 23:59:59 GMT"];
        assert_eq!((dates.map(|text| pause_ms(Some(text))), pause_ms(None)), ([100, 30_000], 1000));
    }
}
