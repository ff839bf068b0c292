//! Numbers of settings as people write them, such as `1GiB` and `30s`, and the warnings about values with two readings.

use queen_input::{QuantityError, Reading, Unit};

use super::{
    Program,
    kind::Kind,
    table::{Setting, TABLE},
};

impl Setting {
    /// Reads a value that is more than digits, in the setting's unit. `None` for digits, and for settings of other kinds.
    pub(super) fn quantity(&self, text: &str) -> Option<Result<Reading<u64>, QuantityError>> {
        let is_number = matches!(self.kind, Kind::Integer { .. } | Kind::OptionalInteger { .. } | Kind::Limit { .. });
        let has_unit = text.starts_with(|first: char| first.is_ascii_digit())
            && text.contains(|other: char| !other.is_ascii_digit() && other != '.');
        let (unit, is_rate) = self.unit.strip_suffix("/s").map_or((self.unit, false), |unit| (unit, true));
        let unit = match unit {
            "bytes" => Unit::Bytes,
            "µs" => Unit::Micros,
            "ms" => Unit::Millis,
            "s" => Unit::Seconds,
            "minutes" => Unit::Minutes,
            _ => Unit::Count,
        };
        let text = text.strip_suffix("/s").filter(|_| is_rate).unwrap_or(text);
        (is_number && has_unit).then(|| queen_input::number(text, unit))
    }
}

/// A warning for each setting of a program whose value has two readings.
pub fn reading_warnings(program: Program, lookup: impl Fn(&str) -> Option<String>) -> Vec<String> {
    let rows = TABLE.iter().filter(|row| program.reads(row.name));
    let names =
        rows.flat_map(|row| [row.name].into_iter().chain(row.aliases.iter().copied()).map(move |name| (row, name)));
    let warning = |(row, name): (&Setting, &str)| {
        let text = lookup(name)?;
        let word = text.trim();
        if program == Program::Facade && name == "QUEEN_LOG_JSON" && word != "true" {
            let is_meant = queen_input::boolean(word) == Some(true);
            return is_meant.then(|| format!("{name}={word} is read as false: the facade takes only `true`"));
        }
        Some(format!("{name}={word} {}", row.quantity(&text)?.ok()?.warning?))
    };
    names.filter_map(warning).collect()
}

#[cfg(test)]
mod tests {
    use super::{super::Settings, *};

    #[test]
    fn every_size_and_every_duration_takes_a_unit() {
        for row in TABLE {
            let (Kind::Integer { max, .. } | Kind::OptionalInteger { max, .. } | Kind::Limit { max, .. }) = row.kind
            else {
                continue;
            };
            // The name says what a setting measures, so a row with a wrong unit shows.
            let ends = [
                ("_BYTES", "B"),
                ("_BYTES_PER_S", "B/s"),
                ("_US", "us"),
                ("_MS", "ms"),
                ("_S", "s"),
                ("_MINUTES", "min"),
            ];
            let Some((_, unit)) = ends.into_iter().find(|(end, _)| row.name.ends_with(end)) else { continue };
            let mut settings = Settings::default();
            row.read(|name| (name == row.name).then(|| format!("{max}{unit}")), &mut settings).unwrap();
            assert_eq!(row.kind.show(&settings), Some(max.to_string()), "{}", row.name);
        }
    }
}
