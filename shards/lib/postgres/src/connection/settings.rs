//! The server's settings that the broker depends on. A server, a database or a role may have any defaults, so each
//! connection sets them: once if it has a server process of its own, and in each transaction behind a pooler.

use std::fmt::Write;

use queen_contracts::Features;

use crate::queries::values::started_us;

/// The settings that a connection asks for when it logs in.
///
/// Each statement of a transaction has to see what was committed before it began, so there is only one isolation level.
/// All statements find their rows by key. The server plans each only once, so the plan must still be good when tables
/// have grown. Rows are sorted in memory. [`queen_storage::retention`] relies on the statement timeout.
const REQUIRED: &[(&str, &str)] = &[
    ("statement_timeout", "30000"),
    ("default_transaction_isolation", "read committed"),
    ("jit", "off"),
    ("plan_cache_mode", "force_generic_plan"),
    ("work_mem", "65536"),
    ("enable_seqscan", "off"),
    ("enable_hashjoin", "off"),
    ("enable_mergejoin", "off"),
    ("enable_sort", "off"),
    // The triggers for older brokers leave sessions alone that have this.
    ("queen.features", "on"),
];

/// PostgreSQL's own defaults, as it shows them. Older versions lack some. Behind a pooler only those are set that had
/// another value when the connection was opened.
pub(crate) const RESTORED: &[(&str, &str)] = &[
    ("lock_timeout", "0"),
    ("idle_in_transaction_session_timeout", "0"),
    ("idle_session_timeout", "0"),
    ("transaction_timeout", "0"),
    // Only a warning tells that a commit has not reached the standby.
    ("client_min_messages", "notice"),
    ("exit_on_error", "off"),
    ("standard_conforming_strings", "on"),
    ("array_nulls", "on"),
    ("transform_null_equals", "off"),
    ("row_security", "on"),
    ("enable_indexscan", "on"),
    ("enable_tidscan", "on"),
    ("enable_nestloop", "on"),
];

/// The setting whose value is unique to each connection.
pub(crate) const MARK: &str = "queen.connection";

/// Begins a transaction, whatever the default isolation level is.
pub(crate) const BEGIN: &str = "BEGIN ISOLATION LEVEL READ COMMITTED";

/// When the server was started, in microseconds since 1970. This tells one server from another.
pub(crate) const STARTED_US: &str = started_us!();

/// Part of the error of a transaction that a pooler has sent to another server than the first one, or to a standby.
pub(crate) const SERVER_CHANGED: &str = "queen: the pooler leads to another server now";

/// Gives a session the configured `synchronous_commit`, but at least `on` in place of `off`. A reload of the server's
/// configuration then cannot turn it off.
pub(crate) const KEEP_COMMITS_DURABLE: &str = "SELECT set_config(name, replace(reset_val, 'off', 'on'), false)
    FROM pg_settings WHERE name = 'synchronous_commit'";

/// The parameter `options` of the connection string.
#[derive(Clone, Debug, Default)]
pub(crate) struct UserOptions {
    text: String,
    /// The settings among them.
    settings: Vec<(String, String)>,
}

impl UserOptions {
    pub(crate) fn new(text: &str) -> Self {
        let mut words = split_words(text).into_iter();
        let mut settings = Vec::new();
        while let Some(word) = words.next() {
            let setting = match word.strip_prefix("-c").or_else(|| word.strip_prefix("--")) {
                Some("") => words.next(),
                setting => setting.map(str::to_owned),
            };
            if let Some((name, value)) = setting.as_ref().and_then(|setting| setting.split_once('=')) {
                settings.push((name.replace('-', "_").to_ascii_lowercase(), value.to_owned()));
            }
        }
        Self { text: text.to_owned(), settings }
    }

    /// Whether they turn `synchronous_commit` off.
    pub(crate) fn allow_lost_commits(&self) -> bool {
        let value = self.settings.iter().rfind(|(name, _)| name == "synchronous_commit");
        value.is_some_and(|(_, value)| ["off", "false", "no", "0"].iter().any(|off| off.eq_ignore_ascii_case(value)))
    }

    /// As they were given. A proxy may need them to find the server.
    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    /// These options, followed by the broker's own, which override them.
    pub(crate) fn with_required(&self, mark: &str) -> String {
        let mut options = self.text.clone();
        for (name, value) in REQUIRED.iter().chain([&(MARK, mark)]) {
            let _ = write!(options, " -c {name}={}", value.replace(' ', "\\ "));
        }
        options.trim_start().to_owned()
    }
}

/// Splits at spaces, as the server does. A backslash takes the next character as it is.
fn split_words(text: &str) -> Vec<String> {
    let mut words = vec![String::new()];
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        let word = words.last_mut().expect("there is always one");
        match character {
            '\\' => word.extend(characters.next()),
            space if space.is_ascii_whitespace() => words.push(String::new()),
            other => word.push(other),
        }
    }
    words.retain(|word| !word.is_empty());
    words
}

/// What a new connection has found.
pub(crate) struct FoundSettings {
    /// The value of each of [`RESTORED`]; `None` if the server does not have it.
    pub(crate) restored: Vec<Option<String>>,
    pub(crate) search_path: String,
    pub(crate) started_us: i64,
}

impl FoundSettings {
    /// The statements that complete the settings of a connection with a server process of its own.
    pub(crate) fn for_session(&self, options: &UserOptions) -> String {
        let known = RESTORED.iter().zip(&self.restored).filter(|(_, found)| found.is_some());
        let settings = known.map(|((name, value), _)| set_config(name, value, false));
        let settings: Vec<_> = settings.chain(self.catalog_first(false)).collect();
        let durable = if options.allow_lost_commits() { "" } else { KEEP_COMMITS_DURABLE };
        format!("SELECT {}; {durable}", settings.join(", "))
    }

    /// The statements that begin each transaction behind a pooler. They fail if it has come to the wrong server.
    pub(crate) fn for_transactions(&self, options: &UserOptions) -> String {
        let is_own = |name: &str| REQUIRED.iter().chain(RESTORED).any(|(own, _)| *own == name);
        let users = options.settings.iter().filter(|(name, _)| !is_own(name));
        let mut calls: Vec<_> = users.map(|(name, value)| set_config(name, value, true)).collect();
        let changed = RESTORED.iter().zip(&self.restored);
        let changed = changed.filter(|((_, value), found)| found.as_ref().is_some_and(|found| found != value));
        let own = REQUIRED[1..].iter().chain(changed.map(|(setting, _)| setting));
        calls.extend(own.map(|(name, value)| set_config(name, value, true)));
        calls.extend(self.catalog_first(true));
        if !options.allow_lost_commits() {
            let raise = set_config("synchronous_commit", "on", true);
            calls.push(format!("CASE current_setting('synchronous_commit') WHEN 'off' THEN {raise} END"));
        }
        // No such setting exists, and the error says its name.
        calls.push(format!(
            "CASE WHEN pg_is_in_recovery() OR {STARTED_US} <> {} THEN current_setting('{SERVER_CHANGED}') END",
            self.started_us
        ));
        format!("{}; SELECT {}", begin_with_timeout(), calls.join(", "))
    }

    /// The catalog comes first in a search path unless that names it. The rest is kept for triggers of the user.
    fn catalog_first(&self, is_local: bool) -> Option<String> {
        let path = &self.search_path;
        path.contains("pg_catalog").then(|| set_config("search_path", &format!("pg_catalog, {path}"), is_local))
    }
}

/// The statement by which a new connection tells others how many features its broker knows. With a server process of its
/// own, it holds a shared lock with that number. A pooler keeps nothing but its name, which becomes `queen load +1`.
pub(crate) fn announce_features(mark: &str) -> String {
    let level = Features::ALL.level();
    format!(
        "SELECT CASE pg_catalog.current_setting('{MARK}', true)
            WHEN '{mark}' THEN pg_catalog.pg_advisory_lock_shared(1366648166, {level})::text
            ELSE pg_catalog.set_config('application_name', pg_catalog.regexp_replace(
                pg_catalog.current_setting('application_name'), '^(queen [a-z]+)( [+][0-9]+)?', E'\\\\1 +{level}'), false) END"
    )
}

/// Begins a transaction whose next statements have the broker's timeout.
pub(crate) fn begin_with_timeout() -> String {
    let (name, value) = REQUIRED[0];
    format!("{BEGIN}; SET LOCAL {name} = {value}")
}

fn set_config(name: &str, value: &str, is_local: bool) -> String {
    let literal = |text: &str| format!("E'{}'", text.replace('\\', "\\\\").replace('\'', "''"));
    format!("pg_catalog.set_config({}, {}, {is_local})", literal(name), literal(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_found_in_each_form_of_options() {
        let options = UserOptions::new(r"endpoint=x -c a=b\ c  -cD=e --f-g=h\\");
        let settings: Vec<_> = options.settings.iter().map(|(name, value)| (&**name, &**value)).collect();
        assert_eq!(settings, [("a", "b c"), ("d", "e"), ("f_g", r"h\")]);
    }

    #[test]
    fn only_the_last_synchronous_commit_counts() {
        assert!(UserOptions::new("--synchronous-commit=OFF").allow_lost_commits());
        assert!(!UserOptions::new("-c synchronous_commit=off -c synchronous_commit=local").allow_lost_commits());
    }
}
