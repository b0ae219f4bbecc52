//! The time zones of cron and of scripts. Their rules are part of the binary, so they do not depend on a node's machine.

use jiff::Timestamp;
use jiff::tz::TimeZone;
use kvdb_rows::error::{Error, Result};

/// The local time of a zone at one moment.
pub struct Offset {
    /// The distance to UTC.
    pub seconds: i32,
    /// Such as `CEST`.
    pub abbreviation: String,
    /// True during daylight saving time.
    pub is_daylight_saving: bool,
}

pub(crate) fn find(name: &str) -> Result<TimeZone> {
    let zone = TimeZone::get(name).ok().filter(|zone| !zone.is_unknown());
    zone.ok_or_else(|| {
        Error::invalid("`timezone` is an IANA name, such as \"Europe/Berlin\" or \"UTC\"")
    })
}

fn out_of_range(_: jiff::Error) -> Error {
    Error::invalid("with a time zone, the year is from -9998 to 9998")
}

/// Returns the offset at a time in seconds.
pub fn offset_at(zone: &str, time: i64) -> Result<Offset> {
    let zone = find(zone)?;
    let info = zone.to_offset_info(Timestamp::from_second(time).map_err(out_of_range)?);
    Ok(Offset {
        seconds: info.offset().seconds(),
        abbreviation: info.abbreviation().to_owned(),
        is_daylight_saving: info.dst().is_dst(),
    })
}

/// Returns the time in seconds at which the zone's clocks show what those of UTC show at `shown`. Of a repeated hour it takes
/// the first. A skipped time moves forward by the length of the gap.
pub fn time_of(zone: &str, shown: i64) -> Result<i64> {
    let local = TimeZone::UTC.to_datetime(Timestamp::from_second(shown).map_err(out_of_range)?);
    Ok(find(zone)?.to_timestamp(local).map_err(out_of_range)?.as_second())
}
