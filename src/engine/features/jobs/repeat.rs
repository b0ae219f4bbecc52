//! The occurrences of a repeating job.

use croner::parser::{CronParser, FixedTimeRule, Seconds, Year};
use jiff::Timestamp;
use kvdb_rows::error::{Error, Result};
use serde::{Deserialize, Serialize};

/// Maximum length of a cron pattern, in bytes: enough to list every minute and hour.
const PATTERN_BYTES_MAX: usize = 512;

/// The rule by which a job repeats.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Repeat {
    /// After so many milliseconds.
    Every(u64),
    /// A pattern of five fields, and a time zone.
    Cron(String, String),
}

impl Repeat {
    /// The first occurrence after `now`, and not before `due`. Intervals count from `due`, so they do not drift, and missed
    /// ones are skipped.
    pub(super) fn next(&self, due: u64, now: u64) -> Result<u64> {
        match self {
            _ if due > now => Ok(due),
            Repeat::Every(every) => Ok(due + ((now - due) / every + 1) * every),
            Repeat::Cron(pattern, zone) => next_match(pattern, zone, now),
        }
    }
}

fn next_match(pattern: &str, zone: &str, after: u64) -> Result<u64> {
    let invalid = |why: String| {
        Error::invalid(format!(
            "`cron` must be five fields, such as \"0 3 * * *\" for 03:00 each day: {why}"
        ))
    };
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(invalid("it is too long".to_owned()));
    }
    let zone = crate::values::zones::find(zone)?;
    // With the default rule, `30 2,14 * * *` would run twice in the hour that autumn repeats.
    let parser = CronParser::builder()
        .seconds(Seconds::Disallowed)
        .year(Year::Disallowed)
        .fixed_time_rule(FixedTimeRule::NoWildcard);
    let mut fields: Vec<String> = pattern.split_whitespace().map(str::to_owned).collect();
    // As in crontab(5), both day fields must match if one begins with `*`.
    let needs_both =
        [2, 4].iter().any(|day| fields.get(*day).is_some_and(|field| field.starts_with("*/")));
    fields.iter_mut().take(2).for_each(|field| *field = list_ranges(field));
    let cron = parser
        .dom_and_dow(needs_both)
        .build()
        .parse(&fields.join(" "))
        .map_err(|error| invalid(error.to_string()))?;
    let after = Timestamp::from_second((after / 1000).cast_signed())
        .map_err(|error| Error::invalid(error.to_string()))?;
    let next = cron
        .find_next_occurrence(&after.to_zoned_datetime(zone), false)
        .map_err(|_| Error::invalid("no date matches `cron`"))?;
    Ok(next.timestamp().as_millisecond().cast_unsigned())
}

/// Lists the values of ranges with a step, such as `2-14/12`. They are fixed times, but croner takes any step for an interval.
fn list_ranges(field: &str) -> String {
    let list = |item: &str| {
        let (range, step) = item.split_once('/')?;
        let (first, last) = range.split_once('-')?;
        let [first, last, step] = [first, last, step].map(|text| text.parse::<u8>().ok());
        let values = (first?..=last?).step_by(step.filter(|step| *step > 0)?.into());
        Some(values.map(|value| value.to_string()).collect::<Vec<_>>().join(","))
            .filter(|list| !list.is_empty())
    };
    field
        .split(',')
        .map(|item| list(item).unwrap_or_else(|| item.to_owned()))
        .collect::<Vec<_>>()
        .join(",")
}

/// Fails for a step beyond its field, such as `*/90` for minutes, which runs every hour.  Stored jobs are not checked.
pub fn check_steps(pattern: &str) -> Result<()> {
    for (field, size) in pattern.split_whitespace().zip([60, 24, 31, 12, 7]) {
        let mut steps =
            field.split(',').filter_map(|item| item.split_once('/')?.1.parse::<u32>().ok());
        if let Some(step) = steps.find(|step| *step > size) {
            return Err(Error::invalid(format!(
                "the step {step} of `cron` is beyond its field, which starts over after {size}: for an interval, write \
                 `every` in seconds, such as 5400 for 90 minutes"
            )));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The next three occurrences, in UTC.
    fn occurrences(pattern: &str, zone: &str, after: &str) -> Result<String> {
        let (repeat, mut shown) = (Repeat::Cron(pattern.to_owned(), zone.to_owned()), Vec::new());
        let mut now = after.parse::<Timestamp>().unwrap().as_millisecond() as u64;
        for _ in 0..3 {
            now = repeat.next(now, now)?;
            shown.push(
                Timestamp::from_millisecond(now as i64)
                    .unwrap()
                    .strftime("%y-%m-%d %H:%M")
                    .to_string(),
            );
        }
        Ok(shown.join(", "))
    }

    #[test]
    fn both_day_fields_must_match_if_one_begins_with_a_star() {
        let next = |pattern| occurrences(pattern, "UTC", "2027-01-01T00:00:00Z").unwrap();
        assert_eq!(next("0 3 1-7 * */7"), "27-01-03 03:00, 27-02-07 03:00, 27-03-07 03:00");
        assert_eq!(next("0 3 1 * 0"), "27-01-01 03:00, 27-01-03 03:00, 27-01-10 03:00");
    }

    #[test]
    fn a_fixed_time_runs_once_across_daylight_saving_changes() {
        for (pattern, zone, after, expected) in [
            // Berlin skips 02:00 to 03:00 on 28 March 2027, and repeats it on 31 October.
            (
                "30 2 * * *",
                "Europe/Berlin",
                "2027-03-27T00:00:00Z",
                "27-03-27 01:30, 27-03-28 01:00, 27-03-29 00:30",
            ),
            (
                "30 2,14 * * *",
                "Europe/Berlin",
                "2027-10-31T00:00:00Z",
                "27-10-31 00:30, 27-10-31 13:30, 27-11-01 01:30",
            ),
            (
                "30 2 * * *",
                "Europe/Berlin",
                "2027-10-31T01:10:00Z",
                "27-11-01 01:30, 27-11-02 01:30, 27-11-03 01:30",
            ),
            (
                "30 * * * *",
                "Europe/Berlin",
                "2027-10-31T00:00:00Z",
                "27-10-31 00:30, 27-10-31 01:30, 27-10-31 02:30",
            ),
            // Lord Howe shifts by half an hour: it skips 02:00 to 02:30 on 3 October, and repeats 01:30 to 02:00 on 4 April.
            (
                "15 2 * * *",
                "Australia/Lord_Howe",
                "2027-10-01T00:00:00Z",
                "27-10-01 15:45, 27-10-02 15:30, 27-10-03 15:15",
            ),
            (
                "45 1 * * *",
                "Australia/Lord_Howe",
                "2027-04-02T00:00:00Z",
                "27-04-02 14:45, 27-04-03 14:45, 27-04-04 15:15",
            ),
            (
                "30 2-14/12 * * *",
                "Europe/Berlin",
                "2027-10-31T00:00:00Z",
                "27-10-31 00:30, 27-10-31 13:30, 27-11-01 01:30",
            ),
            (
                "30 2-14/12 * * *",
                "Europe/Berlin",
                "2027-03-28T00:00:00Z",
                "27-03-28 01:00, 27-03-28 12:30, 27-03-29 00:30",
            ),
            (
                "0 0 29 2 *",
                "UTC",
                "2027-01-01T00:00:00.5Z",
                "28-02-29 00:00, 32-02-29 00:00, 36-02-29 00:00",
            ),
        ] {
            assert_eq!(occurrences(pattern, zone, after).unwrap(), expected, "{pattern} in {zone}");
        }
    }

    #[test]
    fn patterns_that_cannot_run_are_rejected() {
        for (pattern, zone, why) in [
            ("0 0 30 2 *", "UTC", "no date"),
            ("0 0 3 * * *", "UTC", "five fields"),
            ("* * * * *", "Berlin", "IANA"),
        ] {
            let error = occurrences(pattern, zone, "2027-01-01T00:00:00Z").unwrap_err();
            assert!(error.to_string().contains(why), "{error}");
        }
    }

    #[test]
    fn intervals_count_from_the_scheduled_time() {
        let next = |now| Repeat::Every(1000).next(5000, now).unwrap();
        assert_eq!([4000, 5000, 5999, 6000, 9300].map(next), [5000, 6000, 6000, 7000, 10_000]);
    }
}
