//! Secrets from files. `NAME_FILE` has the path of a file with the value of `NAME`, as containers and systemd provide them.
//! The mesh's peers can come from a file in the same way.

use std::{fs::File, io::Read as _, sync::LazyLock};

use queen_mesh::parse_peers_file;

use super::{
    SettingError, Settings,
    mesh::{PEERS, PREVIOUS_SECRET},
    storage::Secret,
    table::{Setting, secret_names},
};

const SUFFIX: &str = "_FILE";

/// The largest file. It keeps a device or a wrong path from filling the memory.
const FILE_BYTES_MAX: usize = 64 << 10;

static VARIABLES: LazyLock<Vec<String>> =
    LazyLock::new(|| secret_names().chain([PEERS]).map(|name| [name, SUFFIX].concat()).collect());

/// The variables that name the file of a secret, or of the peers.
pub fn secret_file_names() -> impl Iterator<Item = &'static str> {
    VARIABLES.iter().map(String::as_str)
}

/// The variable that names the file of this setting, if it can have one.
pub(super) fn variable_of(setting: &str) -> Option<&'static str> {
    secret_file_names().find(|name| name.strip_suffix(SUFFIX) == Some(setting))
}

/// The setting that a variable is for: the secret whose file it names, or else itself.
#[must_use]
pub fn setting_of(variable: &str) -> &str {
    variable.strip_suffix(SUFFIX).filter(|setting| variable_of(setting).is_some()).unwrap_or(variable)
}

/// Does what [`Setting::read`] does, with the value from a file if one is named.
pub(super) fn read(
    row: &Setting,
    lookup: impl Fn(&str) -> Option<String>,
    settings: &mut Settings,
) -> Result<(), SettingError> {
    let set = |name: &str| lookup(name).filter(|value| !value.is_empty());
    let Some((name, path)) = variable_of(row.name).and_then(|name| Some((name, set(name)?))) else {
        return row.read(lookup, settings);
    };
    // The path of a secret is not shown: it may be the secret itself.
    let (shown, what) = if row.name == PEERS { (&*path, "peers") } else { (Secret::HIDDEN, "secret") };
    let wrong = |expected| SettingError { name, value: shown.to_owned(), expected };
    if let Some(other) = std::iter::once(&row.name).chain(row.aliases).find(|other| set(other).is_some()) {
        return Err(wrong(format!("unset where {other} is set")));
    }
    let bad_file = |fault: String| wrong(format!("the path of a file with the {what}; {fault}"));
    let text = content(&path).map_err(|fault| bad_file(format!("it {fault}")))?;
    let value = match row.name {
        PEERS => parse_peers_file(&text).map_err(|error| bad_file(error.to_string()))?,
        _ if !text.trim().is_empty() => text,
        // This is how a running broker is told that there is none.
        PREVIOUS_SECRET => return Ok(()),
        // As an unset variable, it would turn off what the secret protects.
        _ => return Err(bad_file("it is empty".to_owned())),
    };
    if let Some(oddity) = oddity(&value).filter(|_| row.name != super::encryption::PREVIOUS) {
        settings.file_warnings.push(format!("{name}: the file {oddity}; all of it is used as the secret"));
    }
    let read = row.read(|_| Some(value.clone()), settings);
    read.map_err(|error| wrong(format!("the path of a file with {}", error.expected)))
}

/// What is probably not meant as a part of a secret, to be read after "the file". It may be, so nothing is removed.
fn oddity(text: &str) -> Option<&'static str> {
    let is_in = |quote| text.len() > 1 && text.starts_with(quote) && text.ends_with(quote);
    Some(match text {
        _ if text.contains("-----BEGIN ") => return None,
        _ if text.contains(['\n', '\r']) => "has several lines",
        _ if [" #", "\t#", " ;", "\t;"].iter().any(|start| text.contains(start)) => "seems to have a comment",
        _ if is_in('"') || is_in('\'') => "has quotes around its text",
        _ if text.trim() != text => "has white space around its text",
        _ => return None,
    })
}

/// A file's text without a byte order mark and the line ends behind it. An error is to be read after "it".
fn content(path: &str) -> Result<String, String> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes))
        .map_err(|error| format!("cannot be read: {error}"))?;
    if bytes.len() > FILE_BYTES_MAX {
        return Err(format!("has more than {FILE_BYTES_MAX} bytes"));
    }
    let text = std::str::from_utf8(&bytes).map_err(|_| "is not text in UTF-8")?;
    Ok(text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']).to_owned())
}
