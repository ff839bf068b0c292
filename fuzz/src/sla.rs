//! The queue option `sla`.

use queen_sla::Target;

/// A target has the share that its text begins with, and is written as a text that means the same.
pub fn sla(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let Some(target) = Target::parse(&text) else { return };
    let percent: f64 = text.split('%').next().and_then(|number| number.trim().parse().ok()).expect("a number");
    assert!((target.ratio() * 100.0 - percent).abs() < 1e-9 && percent < 100.0);
    assert_eq!(Target::parse(&target.to_string()), Some(target));
}
