//! Log filters, in the syntax of `tracing`'s `EnvFilter`: directives such as `warn` or `queen_data=debug`, separated by
//! commas.
//!
//! Queen opens no spans, so a directive for one matches nothing. The others are read by the lighter `Targets`.

use tracing_subscriber::filter::{LevelFilter, Targets};

/// The name of the facade as a target. It stands for all of Queen's modules.
const FACADE_TARGET: &str = "queen_kafka";

/// What a filter lets through. `None` if it is none.
#[must_use]
pub fn log_targets(text: &str) -> Option<Targets> {
    let mut targets = Targets::new();
    for directive in text.split(',').map(str::trim).filter(|directive| !directive.is_empty()) {
        if let Ok(level) = directive.parse::<LevelFilter>() {
            targets = targets.with_default(level);
            continue;
        }
        let (target, span, rest) = match directive.split_once('[') {
            Some((target, rest)) => rest.rsplit_once(']').map(|(span, rest)| (target, Some(span), rest))?,
            None => {
                let (target, rest) = directive.split_at(directive.find('=').unwrap_or(directive.len()));
                (target, None, rest)
            }
        };
        let level = if rest.is_empty() { LevelFilter::TRACE } else { rest.strip_prefix('=')?.parse().ok()? };
        if span.is_none() {
            targets = targets.with_target(if target == FACADE_TARGET { "queen" } else { target }, level);
        }
    }
    Some(targets)
}

/// Whether a text is one word that is neither a level nor a module of Queen, such as `verbose`. As a filter it would
/// silence the log.
pub(super) fn is_mistyped_level(text: &str) -> bool {
    let text = text.trim().trim_matches(',');
    let is_level = !text.is_empty() && text.parse::<LevelFilter>().is_ok();
    !is_level && !text.contains([',', '=', '[', ':']) && !text.starts_with("queen")
}

#[cfg(test)]
mod tests {
    use tracing::Level;

    use super::*;

    #[test]
    fn the_most_specific_directive_decides() {
        let targets = log_targets("WARN, queen_data=debug,queen_data::http=off,ureq,").expect("a filter");
        let shows = |target, level| targets.would_enable(target, &level);
        assert!(shows("queen", Level::WARN) && !shows("queen", Level::INFO));
        assert!(shows("queen_data::kafka", Level::DEBUG) && !shows("queen_data::http::routes", Level::ERROR));
        assert!(shows("ureq", Level::TRACE));
    }

    #[test]
    fn the_name_of_the_facade_stands_for_all_modules() {
        let targets = log_targets("queen_kafka=debug").expect("a filter");
        assert!(
            targets.would_enable("queen_data::facade", &Level::DEBUG) && !targets.would_enable("ureq", &Level::ERROR)
        );
    }

    #[test]
    fn a_directive_for_a_span_matches_nothing() {
        assert_eq!(log_targets("info,queen[call{id=1}]=trace,[call]"), log_targets("info"));
    }

    #[test]
    fn a_directive_that_does_not_parse_is_refused() {
        for text in ["a=b=c", "queen=loud", "[call", "[call]info", "[call]=loud"] {
            assert_eq!(log_targets(text), None, "{text}");
        }
    }
}
