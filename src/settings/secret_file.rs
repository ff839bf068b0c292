//! Secrets from files. `NAME_FILE` has the path of a file with the value of `NAME`, as containers and systemd provide them.

use std::{fs::File, io::Read as _, sync::LazyLock};

use super::{
    SettingError, Settings,
    storage::Secret,
    table::{Setting, secret_names},
};

const SUFFIX: &str = "_FILE";

/// The largest file. It keeps a device or a wrong path from filling the memory.
const FILE_BYTES_MAX: usize = 64 << 10;

static VARIABLES: LazyLock<Vec<String>> =
    LazyLock::new(|| secret_names().map(|name| [name, SUFFIX].concat()).collect());

/// The variables that name the file of a secret.
pub fn secret_file_names() -> impl Iterator<Item = &'static str> {
    VARIABLES.iter().map(String::as_str)
}

/// The variable that names the file of this setting, if it is a secret.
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
    let set = |name| lookup(name).filter(|value| !value.is_empty());
    let Some((name, path)) = variable_of(row.name).and_then(|name| Some((name, set(name)?))) else {
        return row.read(lookup, settings);
    };
    // The path is not shown: it may be the secret itself.
    let wrong = |expected| SettingError { name, value: Secret::HIDDEN.to_owned(), expected };
    if set(row.name).is_some() {
        return Err(wrong(format!("unset where {} is set", row.name)));
    }
    let value = content(&path).map_err(|fault| wrong(format!("the path of a file with the secret; it {fault}")))?;
    let read = row.read(|_| Some(value.clone()), settings);
    read.map_err(|error| wrong(format!("the path of a file with {}", error.expected)))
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
    let text = text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']);
    // As an unset variable, it would turn off what the secret protects.
    if text.trim().is_empty() { Err("is empty".to_owned()) } else { Ok(text.to_owned()) }
}
