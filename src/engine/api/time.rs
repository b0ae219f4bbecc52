//! Times as texts.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The last millisecond of the year 9999, behind which times are not written like this.
const LAST: u64 = 253_402_300_799_999;

/// The moment at which so many milliseconds have passed since 1970; at most the end of the year 9999.
pub fn moment(milliseconds: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(milliseconds.min(LAST))
}

/// Shows a time in milliseconds since 1970, to the second and in UTC.
pub fn show(milliseconds: u64) -> String {
    humantime::format_rfc3339_seconds(moment(milliseconds)).to_string()
}

/// The same to the millisecond, for times that may become a restore point.
pub fn show_exactly(milliseconds: u64) -> String {
    humantime::format_rfc3339_millis(moment(milliseconds)).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_a_date() {
        assert_eq!(show(1_000_000_000_999), "2001-09-09T01:46:40Z");
        assert_eq!(show(u64::MAX), "9999-12-31T23:59:59Z");
    }
}
