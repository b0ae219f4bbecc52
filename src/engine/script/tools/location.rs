//! Reads the place from the message of a script's error. Jobs and logs store only the message, so its form must stay.

/// The place that the error of a script names.
pub struct Location<'m> {
    /// The name of the script.
    pub script: &'m str,
    /// The line, from 1.
    pub line: usize,
    /// The error, without the place if it begins with that.
    pub text: &'m str,
}

impl<'m> Location<'m> {
    /// Returns `None` if the message names no place.
    pub fn of(message: &'m str) -> Option<Self> {
        let (before, rest) =
            message.rsplit_once(", reached in script `").or(message.split_once("script `"))?;
        let (script, rest) = rest.split_once("` line ")?;
        let (line, text) =
            rest.split_at(rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len()));
        let text = if before.is_empty() { text.trim_start_matches(": ") } else { message };
        Some(Location { script, line: line.parse().ok()?, text })
    }
}
