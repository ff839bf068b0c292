//! Writing Prometheus' text exposition format, version 0.0.4.

use std::fmt::{Display, Write};

use queen_contracts::observation::{TIME_BOUNDS_US, TimeHistogram};

use crate::shard::metrics::Observation;

/// The page under construction.
pub(super) struct Page {
    pub(super) text: String,
}

impl Page {
    pub(super) fn family(&mut self, name: &str, kind: &str, help: &str) {
        let _ = writeln!(self.text, "# HELP {name} {help}\n# TYPE {name} {kind}");
    }

    pub(super) fn sample(&mut self, name: &str, labels: &[(&str, &dyn Display)], value: impl Display) {
        queen_coop::spend(1);
        self.text.push_str(name);
        for (index, (label, text)) in labels.iter().enumerate() {
            self.text.push(if index == 0 { '{' } else { ',' });
            let _ = write!(self.text, "{label}=\"{text}\"");
        }
        if !labels.is_empty() {
            self.text.push('}');
        }
        let _ = writeln!(self.text, " {value}");
    }

    /// The samples of one histogram in a family.
    pub(super) fn histogram(&mut self, name: &str, labels: &[(&str, &dyn Display)], times: &TimeHistogram) {
        let bucket = format!("{name}_bucket");
        for (bound_us, count) in TIME_BOUNDS_US.into_iter().zip(times.at_most()) {
            self.sample(&bucket, &[labels, &[("le", &(bound_us as f64 / 1e6))]].concat(), count);
        }
        self.sample(&bucket, &[labels, &[("le", &"+Inf")]].concat(), times.count());
        self.sample(&format!("{name}_sum"), labels, times.sum_us() as f64 / 1e6);
        self.sample(&format!("{name}_count"), labels, times.count());
    }

    /// A family with one sample and no labels.
    pub(super) fn single(&mut self, name: &str, help: &str, value: impl Display) {
        self.family(name, kind_of(name), help);
        self.sample(name, &[], value);
    }

    /// Several such families, each as its name, its help and its value.
    pub(super) fn singles(&mut self, families: &[(&str, &str, u64)]) {
        families.iter().for_each(|(name, help, value)| self.single(name, help, value));
    }

    /// A family with a sample per shard.
    pub(super) fn per_shard<V: Display>(
        &mut self,
        name: &str,
        help: &str,
        shards: &[Observation],
        of: impl Fn(&Observation) -> V,
    ) {
        self.family(name, kind_of(name), help);
        for (id, shard) in shards.iter().enumerate() {
            self.sample(name, &[("shard", &id)], of(shard));
        }
    }
}

/// By Prometheus' convention, exactly the names of counters end with `_total`.
pub(super) fn kind_of(name: &str) -> &'static str {
    if name.ends_with("_total") { "counter" } else { "gauge" }
}
