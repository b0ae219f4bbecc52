//! Times and durations, as people write and read them.

use std::time::SystemTime;

use kvdb_engine::api::time::moment;

/// Reads seconds, or a duration with units such as `1h 30m`.
pub(crate) fn seconds(text: &str) -> Result<u64, String> {
    if let Ok(seconds) = text.parse() {
        return Ok(seconds);
    }
    match humantime::parse_duration(text) {
        Ok(duration) if duration.subsec_nanos() == 0 => Ok(duration.as_secs()),
        _ => Err("write whole seconds, or a duration such as 90s, 30m, 12h or 7d".to_owned()),
    }
}

/// Reads a key's time to live, which may have a fraction of a second.
pub(crate) fn lifetime(text: &str) -> Result<f64, String> {
    let seconds =
        text.parse().ok().or_else(|| Some(humantime::parse_duration(text).ok()?.as_secs_f64()));
    seconds
        .filter(|number: &f64| number.is_finite() && number.is_sign_positive())
        .ok_or_else(|| "write seconds, or a duration such as 90s, 500ms, 12h or 7d".to_owned())
}

/// Returns the seconds from now until a time in milliseconds since 1970.
pub(crate) fn seconds_until(milliseconds: u64) -> u64 {
    moment(milliseconds).duration_since(SystemTime::now()).unwrap_or_default().as_secs()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_is_seconds_or_has_units() {
        for (text, expected) in
            [("0", 0), ("90", 90), ("90s", 90), ("1h 30m", 5400), ("7d", 604_800)]
        {
            assert_eq!(seconds(text), Ok(expected), "{text}");
        }
        for bad in ["", "-1", "1.5", "500ms", "soon"] {
            assert!(seconds(bad).is_err(), "{bad}");
        }
        let lifetimes =
            ["0.5", "250ms", "7d", "0", "-1", "inf", "soon"].map(|text| lifetime(text).ok());
        assert_eq!(
            lifetimes,
            [Some(0.5), Some(0.25), Some(604_800.0), Some(0.0), None, None, None]
        );
    }
}
