//! Dates, times and timestamps in text format.

pub(super) const MICROS_PER_DAY: i64 = 86_400_000_000;
pub(super) const MICROS_PER_MINUTE: i64 = 60_000_000;
const MICROS_PER_SECOND: i64 = 1_000_000;
/// The Gregorian calendar repeats after an era of 400 years, which has this many days.
const DAYS_PER_ERA: i64 = 146_097;
/// Days from 0000-03-01, on which the first era starts, to the Unix epoch.
const ERA_START_TO_UNIX_EPOCH_DAYS: i64 = 719_468;

/// Parses a date such as `2024-02-29` into days since the Unix epoch.
pub(super) fn read_date(text: &str) -> Option<i32> {
    let mut parts = text.splitn(3, '-');
    let year: i64 = parts.next()?.parse().ok()?;
    let month: i64 = parts.next()?.parse().ok()?;
    let day: i64 = parts.next()?.parse().ok()?;
    if !(1..=12).contains(&month) || !(1..=31).contains(&day) || !(-4712..=9999).contains(&year) {
        return None;
    }

    // This is Howard Hinnant's `days_from_civil` algorithm. Its years start in March and end with the leap day.
    let year = if month <= 2 { year - 1 } else { year };
    let era = year.div_euclid(400);
    let year_of_era = year.rem_euclid(400);
    let months_since_march = (month + 9) % 12;
    let day_of_year = (153 * months_since_march + 2) / 5 + day - 1;
    let day_of_era = year_of_era * 365 + year_of_era / 4 - year_of_era / 100 + day_of_year;

    i32::try_from(era * DAYS_PER_ERA + day_of_era - ERA_START_TO_UNIX_EPOCH_DAYS).ok()
}

/// Parses a time such as `12:30:05.25` into microseconds.
fn read_time(text: &str) -> Option<i64> {
    let (clock, fraction) = text.split_once('.').unwrap_or((text, ""));

    let mut parts = clock.split(':');
    let hours = read_clock_field(parts.next()?)?;
    let minutes = read_clock_field(parts.next()?)?;
    let seconds = read_clock_field(parts.next().unwrap_or("0"))?;
    let micros: i64 = format!("{fraction:0<6}").get(..6)?.parse().ok()?;

    let has_trailing_text =
        parts.next().is_some() || !fraction.bytes().all(|byte| byte.is_ascii_digit());
    if has_trailing_text {
        return None;
    }

    Some(((hours * 60 + minutes) * 60 + seconds) * MICROS_PER_SECOND + micros)
}

fn read_clock_field(text: &str) -> Option<i64> {
    text.parse::<u16>().ok().map(i64::from)
}

/// Parses a date with an optional time and zone into microseconds since the Unix epoch.
pub(super) fn read_timestamp(text: &str) -> Option<i64> {
    let (date, time) = text.split_once(['T', ' ']).unwrap_or((text, "00:00"));
    let time = read_time_and_zone(time)?;
    let local_micros = i64::from(read_date(date)?) * MICROS_PER_DAY + time.micros;

    Some(local_micros - time.offset_minutes * MICROS_PER_MINUTE)
}

/// A local time of day, and its zone. The type `time` ignores the zone, as in PostgreSQL.
pub(super) struct ZonedTime {
    pub(super) micros: i64,
    /// Minutes east of UTC.
    offset_minutes: i64,
}

/// Parses a time with an optional zone, such as `12:30:05+02`.
pub(super) fn read_time_and_zone(text: &str) -> Option<ZonedTime> {
    let zone_start = text.find(['Z', 'z', '+', '-']).unwrap_or(text.len());
    let (clock, zone) = text.split_at(zone_start);

    Some(ZonedTime {
        micros: read_time(clock.trim())?,
        offset_minutes: read_zone_offset_minutes(zone)?,
    })
}

/// Parses a zone such as `Z`, `+02` or `-03:30` into minutes east of UTC. An empty zone is UTC.
fn read_zone_offset_minutes(zone: &str) -> Option<i64> {
    if matches!(zone, "" | "Z" | "z") {
        return Some(0);
    }

    let offset = zone.strip_prefix(['+', '-'])?;
    let (hours, minutes) = offset.split_once(':').unwrap_or((offset, "0"));
    let minutes = read_clock_field(hours)? * 60 + read_clock_field(minutes)?;

    Some(if zone.starts_with('-') {
        -minutes
    } else {
        minutes
    })
}

/// Formats microseconds since the Unix epoch, with `separator` between the date and the time.
pub(super) fn format_timestamp(micros: i64, separator: char) -> String {
    let date = format_date(micros.div_euclid(MICROS_PER_DAY));
    let time = format_time(micros.rem_euclid(MICROS_PER_DAY));

    format!("{date}{separator}{time}")
}

/// Formats a Gregorian date, using Howard Hinnant's `civil_from_days`.
pub(super) fn format_date(days: i64) -> String {
    let days_since_first_era = days + ERA_START_TO_UNIX_EPOCH_DAYS;
    let era = days_since_first_era.div_euclid(DAYS_PER_ERA);
    let day_of_era = days_since_first_era.rem_euclid(DAYS_PER_ERA);

    // The algorithm's years start in March, so that they end with the leap day.
    let year_of_era =
        (day_of_era - day_of_era / 1460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let months_since_march = (5 * day_of_year + 2) / 153;

    let day = day_of_year - (153 * months_since_march + 2) / 5 + 1;
    let month = (months_since_march + 2) % 12 + 1;
    let march_year = era * 400 + year_of_era;
    let year = if month <= 2 {
        march_year + 1
    } else {
        march_year
    };

    format!("{year:04}-{month:02}-{day:02}")
}

pub(super) fn format_time(micros: i64) -> String {
    let seconds = micros / MICROS_PER_SECOND;
    let fraction = micros % MICROS_PER_SECOND;
    let clock = format!(
        "{:02}:{:02}:{:02}",
        seconds / 3600,
        seconds / 60 % 60,
        seconds % 60
    );

    if fraction == 0 {
        clock
    } else {
        format!("{clock}.{fraction:06}")
            .trim_end_matches('0')
            .to_owned()
    }
}
