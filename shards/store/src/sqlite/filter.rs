//! Conditions for parameters that may be missing.

/// The condition that `column` is `parameter`, if that has a value. SQLite plans a statement without its values, so it
/// would use no index for `parameter IS NULL OR column = parameter`.
pub(super) fn equals_if(column: &str, parameter: &str, has_value: bool) -> String {
    if has_value { format!("{column} = {parameter}") } else { format!("{parameter} IS NULL") }
}
