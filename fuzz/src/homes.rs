//! What a first broker and a home send each other.

use queen_model::homes::{HomeAnswer, HomeAsk};

/// Any bytes are read without a panic, and what was read stays the same when it is sent again.
///
/// # Panics
/// If that does not hold.
pub fn homes(data: &[u8]) {
    let ask = |bytes: &[u8]| match HomeAsk::read(bytes)? {
        HomeAsk::Pulse => Some(HomeAsk::PULSE.to_vec()),
        HomeAsk::Serve(request, terms) => Some(HomeAsk::write(&request, &terms)),
    };
    let answer = |bytes: &[u8]| HomeAnswer::read(bytes).map(|answer| answer.write());
    if let Some(written) = ask(data) {
        assert_eq!(ask(&written), Some(written));
    }
    if let Some(written) = answer(data) {
        assert_eq!(answer(&written), Some(written));
    }
}
