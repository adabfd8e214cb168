//! Durations: `90s`, `1h30m`, `2 hours`, `01:30:00`.
//!
//! `jiff` is not used, because it rejects Mesos' `1.5days` and Slurm's `1-12:00:00`.

use crate::{DurationMs, Invalid};

/// Parses `90s`, `1.5hrs`, `1h30m`, `2 hours`, `01:30:00` and `1-12:00:00`, rounding to
/// milliseconds. The unit is required, because other schedulers disagree about the default.
///
/// # Errors
/// The text is not a duration, is ambiguous, or is negative.
pub fn parse_duration(text: &str) -> Result<DurationMs, Invalid> {
    let text = text.trim();
    if text.starts_with('-') {
        return Err(Invalid(format!("duration '{text}' is negative")));
    }
    let parsed = match text.matches(':').count() {
        0 => sum_of_terms(text),
        1 => {
            return Err(Invalid(format!(
                "duration '{text}' could mean hours or minutes: write it with units, such as \
                 1h30m, or as HH:MM:SS"
            )));
        }
        _ => clock_time(text),
    };
    parsed.ok_or_else(|| {
        Invalid(format!(
            "invalid duration '{text}': write a number with a unit, such as 90s, 10m, 1h30m or \
             2d, or HH:MM:SS"
        ))
    })
}

/// Like [`parse_duration`], for a setting in which a bare number has this unit, such as `s`.
///
/// # Errors
/// The text is neither a number nor a duration, or is negative.
pub fn parse_duration_or(text: &str, unit: &str) -> Result<DurationMs, Invalid> {
    match text.trim().parse::<f64>() {
        Ok(number) => parse_duration(&format!("{number}{unit}")),
        Err(_) => parse_duration(text),
    }
}

/// Parses `[DAYS-]HH:MM:SS`.
fn clock_time(text: &str) -> Option<DurationMs> {
    let (days, time) = text.split_once('-').unwrap_or(("0", text));
    let parts = std::iter::once(days).chain(time.split(':'));
    let parts = parts.map(|part| part.parse::<u32>().ok().map(f64::from));
    let [days, hours, minutes, seconds] = parts.collect::<Option<Vec<f64>>>()?[..] else {
        return None;
    };
    let total = ((days * 24.0 + hours) * 60.0 + minutes) * 60.0 + seconds;
    DurationMs::from_seconds_f64(total).filter(|_| minutes < 60.0 && seconds < 60.0)
}

/// Parses one or more terms of a number and a unit.
fn sum_of_terms(mut rest: &str) -> Option<DurationMs> {
    let mut total = None;
    while !rest.is_empty() {
        let (number, tail) = rest.split_at(rest.find(char::is_alphabetic)?);
        let end = tail.find(|c: char| !c.is_alphabetic());
        let (unit, tail) = tail.split_at(end.unwrap_or(tail.len()));
        let number: f64 = number.trim().parse().ok()?;
        if number.is_sign_negative() {
            return None;
        }
        let term = DurationMs::from_seconds_f64(number * milliseconds_of(unit)? / 1e3)?;
        total = Some(total.unwrap_or(DurationMs::ZERO) + term);
        rest = tail.trim_start();
    }
    // The sum must stay within the range in which it can be parsed again.
    total.filter(|total| DurationMs::from_seconds_f64(total.seconds_f64()).is_some())
}

fn milliseconds_of(unit: &str) -> Option<f64> {
    Some(match &*unit.to_lowercase() {
        // A capital M means months in systemd and minutes in ISO 8601.
        _ if unit == "M" => return None,
        "ns" => 1e-6,
        "us" => 1e-3,
        "ms" | "millisecond" | "milliseconds" => 1.0,
        "s" | "sec" | "secs" | "second" | "seconds" => 1e3,
        "m" | "min" | "mins" | "minute" | "minutes" => 60e3,
        "h" | "hr" | "hrs" | "hour" | "hours" => 3600e3,
        "d" | "day" | "days" => 86400e3,
        "w" | "week" | "weeks" => 604800e3,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_parsed() {
        for (text, ms) in [
            ("200ms", 200),
            ("10secs", 10_000),
            ("10s", 10_000),
            ("5mins", 300_000),
            ("1.5hrs", 5_400_000),
            ("2weeks", 1_209_600_000),
            ("3d", 259_200_000),
            ("0ns", 0),
            (" 1secs ", 1_000),
        ] {
            assert_eq!(parse_duration(text), Ok(DurationMs(ms)), "{text}");
        }
        for text in [
            "",
            "10",
            "secs",
            "10 parsecs",
            "1.2.3s",
            "99999weeks",
            "--1s",
            "1e3s",
        ] {
            assert!(parse_duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn bare_number_has_the_unit_of_its_setting() {
        for (text, ms) in [("90", 5_400_000), (" 0.5 ", 30_000), ("90s", 90_000)] {
            assert_eq!(parse_duration_or(text, "m"), Ok(DurationMs(ms)), "{text}");
        }
        for text in ["", "-1", "inf", "NaN", "1e300", "1h30", "1:30"] {
            assert!(parse_duration_or(text, "m").is_err(), "{text}");
        }
    }
}
