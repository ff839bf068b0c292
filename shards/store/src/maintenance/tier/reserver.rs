//! Fills the [`Supply`] of object rows for direct writes. Every broker does this for itself, and only once a writer asks.

use std::time::{Duration, Instant};

use queen_storage::{
    queries::{AbandonObjects, BeginObjects},
    tier::{
        TierConfig, TierError, TierMode,
        index::Outcome,
        supply::{Stock, Supply},
    },
};

use super::{mover::micros, ownership::Claim};
use crate::maintenance::scheduler::Context;

/// How many rows one commit reserves.
const COMMIT_ROWS: usize = 256;

/// A refill begins when the stock would last this long, within the bounds below. It has to read from the bucket, and may queue
/// behind other queries of maintenance.
const LEAD_TIME: Duration = Duration::from_secs(2);
const LOW_WATER_MIN: usize = COMMIT_ROWS / 2;
const LOW_WATER_MAX: usize = 16 * COMMIT_ROWS;

const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub(crate) struct Reserver<'a> {
    config: &'a TierConfig,
    supply: &'a Supply,
    claim: Claim,
    /// When the owner has to be confirmed again, if rows are left by then.
    confirm_at: Instant,
    /// When the last refill began, and how many rows had been taken by then.
    last_refill: (Instant, u64),
}

impl<'a> Reserver<'a> {
    pub(crate) fn new(config: &'a TierConfig, supply: &'a Supply, now: Instant) -> Self {
        Self { config, supply, claim: Claim::default(), confirm_at: now, last_refill: (now, 0) }
    }

    /// Serves the supply for ever. Producers wait for it, so it is outside the budget of maintenance.
    pub(crate) async fn run(mut self, cx: &Context) {
        cx.set_urgent(true);
        loop {
            let has_rows = self.supply.stock(cx.now()).rows > 0;
            let pause = has_rows.then(|| self.confirm_at.saturating_duration_since(cx.now()));
            cx.wait(pause, &self.supply.wakeup, Duration::ZERO).await;
            while let Err(error) = self.step(cx).await {
                if matches!(error, TierError::Refused(_) | TierError::Unconfirmed) {
                    self.supply.discard();
                }
                self.supply.set_refusal(Some(error.to_string().into()));
                cx.sleep(RETRY_PAUSE).await;
            }
            self.supply.set_refusal(None);
        }
    }

    async fn step(&mut self, cx: &Context) -> Outcome<()> {
        self.report_abandoned(cx).await?;
        let (is_low, stock) = (self.supply.take_demand(), self.supply.stock(cx.now()));
        if is_low || stock.rows > 0 && cx.now() >= self.confirm_at {
            if self.config.mode != TierMode::Move {
                return Err(TierError::Refused("QUEEN_TIER_MODE is not move".into()));
            }
            self.claim.confirm(self.config, cx).await?;
            self.confirm_at = cx.now() + self.config.token_period();
        }
        if is_low { self.refill(cx, stock.generation).await } else { Ok(()) }
    }

    /// `generation` is from before the owner was confirmed, so no rows get through from a server that has taken over since.
    async fn refill(&mut self, cx: &Context, generation: u64) -> Outcome<()> {
        let Stock { rows, taken, .. } = self.supply.stock(cx.now());
        let (began, taken_before) = std::mem::replace(&mut self.last_refill, (cx.now(), taken));
        let needed = u128::from(taken - taken_before) * LEAD_TIME.as_millis() / cx.since(began).as_millis().max(1);
        let low_water = (needed as usize).clamp(LOW_WATER_MIN, LOW_WATER_MAX);
        for _ in 0..=low_water.saturating_sub(rows) / COMMIT_ROWS {
            // That leaves a writer the other half, before the reaper condemns the row.
            let expires_at = cx.now() + self.config.orphan_after / 2;
            let tags = (0..COMMIT_ROWS).map(|_| cx.random() as i32).collect();
            let rows = cx.run(BeginObjects { tags, bytes: 0 }).await?;
            if rows.is_empty() {
                return Err(TierError::Refused("the store feature bodiesApart is not on".into()));
            }
            self.supply.refill(generation, rows, expires_at, low_water);
        }
        Ok(())
    }

    /// A broker that was paused may have uploaded an object after the reaper had removed its row.
    async fn report_abandoned(&self, cx: &Context) -> Outcome<()> {
        let objects = self.supply.abandoned();
        let count = objects.len();
        if count > 0 {
            cx.run(AbandonObjects { objects, grace_us: micros(self.config.orphan_after) }).await?;
            self.supply.forget_abandoned(count);
        }
        Ok(())
    }
}
