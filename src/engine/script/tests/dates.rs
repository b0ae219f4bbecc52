//! `os.date` and `os.time` with time zones.

use super::*;

#[test]
fn dates_are_local_to_a_zone() {
    let local = |month, day, hour| {
        format!(
            "os.date('%F %R %z %Z', os.time({{year = 2027, month = {month}, day = {day}, hour = {hour}, min = 30, timezone = 'Europe/Berlin'}}), 'Europe/Berlin')"
        )
    };
    for (code, text) in [
        (
            "os.date('%F %R %z %s %%z', 1800000000, 'Asia/Tokyo')",
            "2027-01-15 17:00 +0900 1800000000 %z",
        ),
        ("os.date('%R %z', 1800000000, 'America/St_Johns')", "04:30 -0330"),
        (
            "os.date('!%F %R', os.time({year = 2027, month = 2, day = 1, hour = 0, timezone = 'Asia/Tokyo'}))",
            "2027-01-31 15:00",
        ),
        ("os.time(os.date('*t', 1800000000, 'Asia/Tokyo'))", "1800000000"),
        (
            "os.time({year = 2027, month = 2, day = 1, hour = 0, shipping_zone = 'EU'}, 'Europe/Berlin')",
            "1801436400",
        ),
        ("os.date('*t', 1814400000, 'Europe/Berlin').isdst", "true"),
        ("os.date('%F', kvdb.get('time'))", "2027-01-15"),
        // The clocks skip the first of these times, and repeat the second.
        (&local(3, 28, 2), "2027-03-28 03:30 +0200 CEST"),
        (&local(10, 31, 2), "2027-10-31 02:30 +0200 CEST"),
        (&local(3, 0, 23), "2027-02-28 23:30 +0100 CET"),
    ] {
        assert_eq!(
            world().with("time", "1800000000").prints(&format!("kvdb.print({code})")),
            text,
            "{code}"
        );
    }
}

#[test]
fn an_argument_that_would_be_ignored_is_an_error() {
    for (code, text) in [
        ("os.date('%F', 0, 'Mars/Olympus')", "IANA"),
        ("os.date('%F', 0, 9)", "time zone"),
        ("os.date('!%F', 0, 'Asia/Tokyo')", "without '!'"),
        ("os.date('%F', 1e12)", "milliseconds"),
        ("os.time({year = 2027, month = 1, day = 1, timezone = 'Tokyo'})", "IANA"),
        ("os.time({year = 2027, month = 1, day = 1, tz = 'Asia/Tokyo'})", "'timezone'"),
        ("os.time({year = 2027, month = 1, day = 1, timeZone = 'Asia/Tokyo'})", "'timezone'"),
        ("os.time({year = 2027, month = 1, day = 1, timzone = 'Asia/Tokyo'})", "'timezone'"),
        ("os.time({year = 2027, month = 1, day = 1}, 'Tokyo')", "IANA"),
        ("os.time({year = 2027, month = 1, day = 1, second = 5})", "'sec'"),
    ] {
        assert!(world().fails(code).contains(text), "{code}");
    }
}
