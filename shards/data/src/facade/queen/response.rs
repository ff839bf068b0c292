//! From an HTTP response to an answer, within the process's budget for them.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::{
    Response,
    body::{Body, Incoming},
    header::RETRY_AFTER,
};
use queen_fabric::budget::Pool;
use queen_runtime as rt;

use super::{Answer, link::reason};

/// The largest answer.
const BYTES_MAX: usize = 128 << 20;

/// Answers up to this size do not count, so that a commit never waits for the answers of fetches.
const UNCHARGED_BYTES: usize = 64 * 1024;

/// What an answer without a length is expected to take.
const GUESSED_BYTES: usize = 8 << 20;

/// How often an answer checks whether there is memory for it. Meanwhile it stays in the socket.
const BUDGET_CHECK: Duration = Duration::from_millis(5);

/// The pause after a 429 that names none, the shortest one, and the longest.
const PAUSE_DEFAULT_MS: u32 = 1_000;
const PAUSE_MIN_MS: u32 = 100;
const PAUSE_MAX_MS: u32 = 30_000;

pub(super) async fn read(response: Response<Incoming>, budget: &Pool) -> Result<Answer, String> {
    let (head, mut incoming) = response.into_parts();
    let length = incoming.size_hint().exact().map(|bytes| usize::try_from(bytes).unwrap_or(usize::MAX));
    let mut body = ChargedBody { bytes: Vec::new(), budget: budget.clone(), charged_bytes: 0 };
    body.make_room(length.unwrap_or(0), 0).await?;
    while let Some(frame) = incoming.frame().await {
        if let Ok(data) = frame.map_err(|error| reason(&error))?.into_data() {
            body.make_room(body.bytes.len() + data.len(), GUESSED_BYTES).await?;
            body.bytes.extend_from_slice(&data);
        }
    }
    body.bytes.shrink_to_fit();
    body.charge(body.bytes.len().min(body.charged_bytes));
    let retry_after = head.headers.get(RETRY_AFTER).and_then(|value| value.to_str().ok());
    Ok(Answer { status: head.status.as_u16(), body: Bytes::from_owner(body), pause_ms: pause_ms(retry_after) })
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
    charged_bytes: usize,
}

impl ChargedBody {
    /// Makes room for `needed` bytes in all. A body waits only once, and may then overdraw the budget: bodies that are
    /// half read must not wait for each other.
    async fn make_room(&mut self, needed: usize, guessed: usize) -> Result<(), String> {
        if needed > BYTES_MAX {
            return Err(format!("its answer is larger than {} MiB", BYTES_MAX >> 20));
        }
        if needed > self.charged_bytes.max(UNCHARGED_BYTES) {
            while self.charged_bytes == 0 && self.budget.free() == 0 {
                rt::sleep(BUDGET_CHECK).await;
            }
            self.charge(needed.max(self.charged_bytes + guessed));
        }
        self.bytes.reserve_exact(needed.max(self.charged_bytes) - self.bytes.len());
        Ok(())
    }

    fn charge(&mut self, bytes: usize) {
        if bytes != self.charged_bytes {
            self.budget.charge(bytes as u64);
            self.budget.give(std::mem::replace(&mut self.charged_bytes, bytes) as u64);
        }
    }
}

impl AsRef<[u8]> for ChargedBody {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for ChargedBody {
    fn drop(&mut self) {
        self.charge(0);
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
