//! Keeps what brokers have said about their refusals, in a form that may be shown.

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
};

use queen_wire::pem::HIDDEN;

use crate::{Plan, access::Credentials};

/// How many codes are kept, how many texts for each, and how many characters of a text.
const CODES_MAX: usize = 32;
const TEXTS_MAX: usize = 3;
const CHARACTERS_MAX: usize = 300;

type TextsByCode = BTreeMap<String, Vec<String>>;

/// The first different texts for each code.
#[derive(Default)]
pub(super) struct Reasons(Mutex<TextsByCode>);

impl Reasons {
    /// The text is empty if the code says it all.
    pub(super) fn note(&self, plan: &Plan, code: &str, text: &str) {
        let mut reasons = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if reasons.get(code).map_or(reasons.len() >= CODES_MAX, |texts| texts.len() >= TEXTS_MAX) {
            return;
        }
        let (texts, text) = (reasons.entry(code.to_owned()).or_default(), shown(&plan.credentials, text));
        if !text.is_empty() && !texts.contains(&text) {
            texts.push(text);
        }
    }

    pub(super) fn take(&self) -> TextsByCode {
        std::mem::take(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// A broker's text as one short line without secrets.
pub(super) fn shown(credentials: &Credentials, text: &str) -> String {
    let secrets = credentials.token.iter().chain(&credentials.password);
    let text = secrets.fold(text.to_owned(), |text, secret| text.replace(secret.reveal(), HIDDEN));
    let words =
        text.split(|letter: char| letter.is_whitespace() || letter.is_control()).filter(|word| !word.is_empty());
    words.collect::<Vec<_>>().join(" ").chars().take(CHARACTERS_MAX).collect()
}

/// A code, followed by its texts if it has any.
pub(crate) fn with_words(code: &str, texts: &[String]) -> String {
    if texts.is_empty() { code.to_owned() } else { format!("{code} ({})", texts.join("; ")) }
}

/// A clause for an error, with the reasons and these further codes. `None` if there are none.
pub(super) fn clause(mut reasons: TextsByCode, codes: impl Iterator<Item = String>) -> Option<String> {
    codes.for_each(|code| _ = reasons.entry(code).or_default());
    let causes: Vec<_> = reasons.iter().map(|(code, texts)| with_words(code, texts)).collect();
    (!causes.is_empty()).then(|| format!("the failures were: {}", causes.join(", ")))
}
