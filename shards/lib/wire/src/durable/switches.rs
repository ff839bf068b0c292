//! The body that switches keys and timers on or off: `{"kv"?, "timersSchedule"?, "timersFire"?}`.

use crate::body::{BodyError, Context, fields};

/// The members of the body. The answer's members, which end in `Enabled`, are accepted too.
const NAMES: [(&str, &str); 3] =
    [("kv", "kvEnabled"), ("timersSchedule", "timersScheduleEnabled"), ("timersFire", "timersFireEnabled")];

/// The switches that a request sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyTimerSwitches {
    /// Whether calls on keys and locks are served.
    pub keys: Option<bool>,
    /// Whether timers may be scheduled.
    pub schedule: Option<bool>,
    /// Whether timers fire.
    pub fire: Option<bool>,
}

/// Reads the body.
///
/// # Errors
/// [`BodyError`], also if it sets no switch.
pub fn parse_key_timer_switches(body: &[u8], context: impl Context) -> Result<KeyTimerSwitches, BodyError> {
    fields::body(body, context, |scanner, depth_max| {
        let mut given = [Ok(None), Ok(None), Ok(None)];
        fields::members(scanner, depth_max, |scanner, key| {
            let Some(at) = NAMES.iter().position(|(name, alias)| key.is(name) || key.is(alias)) else {
                return Ok(false);
            };
            given[at] = fields::boolean(scanner, NAMES[at].0, depth_max)?;
            Ok(true)
        })?;
        let [keys, schedule, fire] = given;
        Ok((|| match (keys?, schedule?, fire?) {
            (None, None, None) => {
                let expected = "true or false, unless `timersSchedule` or `timersFire` is there";
                Err(BodyError::Missing { field: "kv".into(), expected })
            }
            (keys, schedule, fire) => Ok(KeyTimerSwitches { keys, schedule, fire }),
        })())
    })
}
