//! Cron expressions in a time zone.

use caprock_model::Millis;
use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule};
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};

/// The times at which a scheduled job starts.
#[derive(Clone, Debug)]
pub struct Timetable {
    pattern: Cron,
    zone: TimeZone,
    runs_in_every_hour: bool,
}

/// A cron expression that cannot be parsed.
#[derive(Debug, thiserror::Error)]
#[error("invalid cron expression '{0}': {remedy}", remedy = remedy(.0))]
pub struct InvalidPattern(String);

impl Timetable {
    /// Parses five crontab fields, six with leading seconds, or a name such as `@daily`.
    ///
    /// A schedule that runs in every hour keeps its interval across a daylight saving change. Any
    /// other schedule follows the wall clock: a skipped time runs right after the change, and a
    /// repeated time runs once.
    pub fn parse(pattern: &str, zone: TimeZone) -> Result<Self, InvalidPattern> {
        let parse = |rule| {
            let parser = CronParser::builder().sloppy_ranges(true);
            let parsed = parser.fixed_time_rule(rule).build().parse(pattern);
            parsed.map_err(|_| InvalidPattern(pattern.to_owned()))
        };
        let mut cron = parse(FixedTimeRule::All)?;
        let runs_in_every_hour = (0..24).all(|it| cron.pattern.hour_match(it).unwrap_or(false));
        if runs_in_every_hour {
            cron = parse(FixedTimeRule::SingleValue)?;
        }
        Ok(Self {
            pattern: cron,
            zone,
            runs_in_every_hour,
        })
    }

    /// Returns the first start after `time`, if there is one.
    pub fn after(&self, time: Millis) -> Option<Millis> {
        let time = self.moment(time)?;
        let next = self.pattern.find_next_occurrence(&time, false).ok()?;
        Some(Millis(next.timestamp().as_millisecond()))
    }

    /// Returns the last start at or before `time`.
    pub fn last_until(&self, time: Millis) -> Option<Millis> {
        let time = self.moment(time)?;
        let last = self.pattern.find_previous_occurrence(&time, true).ok()?;
        Some(Millis(last.timestamp().as_millisecond()))
    }

    /// Returns where `newer` has to continue if this timetable has handled all starts up to `time`.
    /// If the new rules set the clocks back, a start does not repeat, as at the end of summer time.
    pub fn handed_over(&self, time: Millis, newer: &Self) -> Millis {
        let last = self.last_until(time).filter(|_| !self.runs_in_every_hour);
        let local = last.and_then(|last| Some(self.moment(last)?.datetime()));
        let moved = local.and_then(|local| newer.zone.to_timestamp(local).ok());
        moved.map_or(time, |it| time.max(Millis(it.as_millisecond())))
    }

    fn moment(&self, time: Millis) -> Option<ZonedDateTime> {
        let utc = Timestamp::from_millisecond(time.0).ok()?;
        Some(utc.to_zoned_datetime(self.zone.clone()))
    }
}

fn remedy(pattern: &str) -> &'static str {
    match pattern.trim_start() {
        text if text.starts_with("TZ=") || text.starts_with("CRON_TZ=") => {
            "write the zone in the field 'time_zone'"
        }
        text if text.starts_with("@every") => "write an interval as a step, such as '*/5 * * * *'",
        _ => {
            "write five fields, minute (0-59), hour (0-23), day (1-31), month (1-12) and weekday \
             (0-7), such as '0 3 * * *' for 03:00 every day"
        }
    }
}

/// Explains a valid schedule that probably does not mean what its author expects.
pub(crate) fn warning(pattern: &str) -> Option<String> {
    let fields: Vec<&str> = pattern.split_whitespace().collect();
    if Timetable::parse(pattern, TimeZone::UTC)
        .ok()?
        .after(Millis(0))
        .is_none()
    {
        return Some(format!("'{pattern}' never matches a date"));
    }
    (fields.len() == 6).then(|| {
        format!(
            "'{pattern}' has six fields, so the first is the second of the minute. \
             If the last is a year, as in Nomad, write '{}'",
            fields[..5].join(" ")
        )
    })
}

/// Explains a step that exceeds its field, as in `*/90`. [`Timetable::parse`] accepts one, because
/// stored schedules are parsed again at each run.
pub(crate) fn oversized_step(pattern: &str) -> Option<String> {
    const FIELDS: [(u32, &str, &str); 6] = [
        (60, "seconds", "minute"),
        (60, "minutes", "hour"),
        (24, "hours", "day"),
        (31, "days", "month"),
        (12, "months", "year"),
        (7, "days", "week"),
    ];
    let has_seconds = pattern.split_whitespace().count() > 5;
    let mut fields = pattern
        .split_whitespace()
        .zip(&FIELDS[usize::from(!has_seconds)..]);
    fields.find_map(|(field, (size, units, period))| {
        let mut steps = field
            .split(',')
            .filter_map(|it| it.split_once('/')?.1.parse::<u32>().ok());
        let step = steps.find(|step| step > size)?;
        Some(format!(
            "'{field}' does not mean every {step} {units}, because a step starts again in each \
             {period}: use a step of up to {size}, or list the times"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> Millis {
        Millis(text.parse::<Timestamp>().unwrap().as_millisecond())
    }

    /// Returns the next starts as UTC times of day, and checks that a backward search agrees.
    fn starts(pattern: &str, zone: &str, from: &str, count: usize) -> String {
        let zone = TimeZone::tzif(zone, crate::spec::zones::built_in(zone).unwrap()).unwrap();
        let timetable = Timetable::parse(pattern, zone).unwrap();
        let times = std::iter::successors(Some(at(from)), |time| timetable.after(*time));
        let times = times.skip(1).take(count).map(|time| {
            assert_eq!(
                timetable.last_until(Millis(time.0 + 5)),
                Some(time),
                "{pattern}"
            );
            let minutes = time.0 / 60_000;
            format!("{:02}:{:02}", minutes / 60 % 24, minutes % 60)
        });
        times.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn starts_follow_the_time_zone() {
        let berlin = |from| starts("0 3 * * *", "Europe/Berlin", from, 1);
        assert_eq!(berlin("2026-01-10T01:30:00Z"), "02:00");
        assert_eq!(berlin("2026-07-10T01:00:00Z"), "01:00");
    }

    #[test]
    fn built_in_rules_have_the_changes_of_2026() {
        for (zone, expected) in [
            ("America/Vancouver", "19:00"),
            ("America/Edmonton", "18:00"),
            ("Africa/Casablanca", "12:00"),
        ] {
            let found = starts("0 12 10 12 *", zone, "2026-12-01T00:00:00Z", 1);
            assert_eq!(found, expected, "{zone}");
        }
    }

    #[test]
    fn forms_of_other_schedulers_are_accepted() {
        for (pattern, expected) in [
            ("0/15 * * * *", "00:15 00:30"),
            ("20 1/6 * * *", "01:20 07:20"),
            ("@hourly", "01:00 02:00"),
            ("@midnight", "00:00 00:00"),
            ("0 0 12 ? * MON-FRI", "12:00 12:00"),
        ] {
            assert_eq!(starts(pattern, "UTC", "2026-01-01T00:00:00Z", 2), expected);
        }
    }

    #[test]
    fn time_skipped_by_daylight_saving_runs_right_after_the_change() {
        // At 01:00 UTC the clocks in Berlin jump from 02:00 to 03:00.
        for (pattern, expected) in [
            ("30 2 * * *", "01:00 00:30"),
            ("30 2,14 * * *", "01:00 12:30"),
            ("15 */2 * * *", "01:00 02:15"),
            ("*/20 2 * * *", "01:00 00:00"),
            ("45 * * * *", "00:45 01:45"),
        ] {
            let found = starts(pattern, "Europe/Berlin", "2026-03-29T00:30:00Z", 2);
            assert_eq!(found, expected, "{pattern}");
        }
        // In Santiago, the daylight saving change skips midnight.
        let found = starts("@daily", "America/Santiago", "2026-09-05T12:00:00Z", 2);
        assert_eq!(found, "04:00 03:00");
    }

    #[test]
    fn time_repeated_by_daylight_saving_runs_once() {
        // At 01:00 UTC the clocks in Berlin go back from 03:00 to 02:00.
        for (pattern, expected) in [
            ("30 2 * * *", "00:30 01:30 01:30"),
            ("30 2,14 * * *", "00:30 13:30 01:30"),
            ("15 */2 * * *", "00:15 03:15 05:15"),
            ("45 * * * *", "00:45 01:45 02:45"),
            ("*/30 * * * *", "00:30 01:00 01:30"),
        ] {
            let found = starts(pattern, "Europe/Berlin", "2026-10-25T00:00:00Z", 3);
            assert_eq!(found, expected, "{pattern}");
        }
    }

    #[test]
    fn errors_say_what_to_write() {
        for (pattern, remedy) in [
            ("every day", "five fields"),
            ("60 * * * *", "minute (0-59)"),
            ("*/0 * * * *", "five fields"),
            ("@every 5m", "*/5"),
            ("CRON_TZ=UTC 0 3 * * *", "time_zone"),
        ] {
            let error = Timetable::parse(pattern, TimeZone::UTC).unwrap_err();
            assert!(error.to_string().contains(remedy), "{error}");
        }
    }

    #[test]
    fn step_that_exceeds_its_field_is_found_and_still_runs() {
        for (pattern, expected) in [
            ("*/90 * * * *", "90 minutes"),
            ("0 3,0-23/48 * * *", "48 hours"),
            ("0 0 */45 * *", "45 days"),
            ("0 0 1 */18 *", "18 months"),
            ("0 0 * * */14", "each week"),
            ("0/90 * * * * *", "90 seconds"),
        ] {
            assert!(oversized_step(pattern).unwrap().contains(expected));
        }
        for pattern in ["*/60 */24 * */12 *", "0 */30 * * * *", "@daily"] {
            assert_eq!(oversized_step(pattern), None);
        }
        let found = starts("*/90 * * * *", "UTC", "2026-01-01T00:00:00Z", 2);
        assert_eq!(found, "01:00 02:00");
    }

    #[test]
    fn surprising_schedules_get_a_warning() {
        let text = warning("15 4 * * * *").unwrap();
        assert!(text.ends_with("write '15 4 * * *'"), "{text}");
        assert!(warning("0 0 30 2 *").unwrap().contains("never"));
        assert_eq!(warning("15 4 * * *"), None);
    }
}
