//! Brings one broker's news to another.

use queen_log::{Log, News, PeerHint};
use queen_testing::Random;

pub fn deliver(news: News, to: &mut Log<u64>, mono_us: u64) {
    match news {
        News::Available { partition, end } => to.on_available(vec![(partition, end)], mono_us),
        News::TurnWanted { partition, group } => to.on_turn_wanted(&partition, group.as_deref(), mono_us),
        News::Configured { tenant, queue } | News::Deleted { tenant, queue } => {
            to.on_peer_hint(PeerHint::Changed, [(Some(tenant), queue)], mono_us);
        }
    }
}

/// A mesh that loses, delays and reorders news.
pub struct Mesh {
    random: Random,
    /// Each with the broker that it is for.
    under_way: Vec<(usize, News)>,
}

impl Mesh {
    pub fn new(seed: u64) -> Self {
        Self { random: Random::stream(seed, 2), under_way: Vec::new() }
    }

    /// Takes the news of the broker `at`, and delivers some of that for it. Returns whether there was any.
    pub fn exchange(&mut self, at: usize, brokers: usize, log: &mut Log<u64>, mono_us: u64) -> bool {
        for news in log.reports_mut().take_news() {
            let others = (0..brokers).filter(|&to| to != at && self.random.chance(70));
            self.under_way.extend(others.map(|to| (to, news.clone())));
        }
        let before = self.under_way.len();
        for (_, news) in self.under_way.extract_if(.., |(to, _)| *to == at && self.random.chance(50)) {
            deliver(news, log, mono_us);
        }
        self.under_way.len() < before
    }
}
