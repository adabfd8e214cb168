//! Checks that every flag accepts the same spellings of a duration or a size.

use std::time::Duration;

use caprock_agent_core::conditions::Threshold;
use caprock_jobs::spec::{Megabytes, Span};
use caprock_master::config::StoreSize;
use caprock_model::DurationMs;
use clap::{Arg, ArgMatches, Command};

/// Spellings of 90 minutes.
#[rustfmt::skip]
const DURATIONS: &[&str] = &[
    "90m", "90mins", "5400secs", "5400000ms", "1.5h", "1.5hrs", "0.0625days", "1h30m", "1h 30min",
    "90 Minutes", "01:30:00", "0-01:30:00",
];
const NOT_DURATIONS: &[&str] = &["-5s", "1h-5m", "1h30", "1:30", "1M", "1,5h", "h", "2MB"];

/// Spellings of 2 MB.
#[rustfmt::skip]
const SIZES: &[&str] = &[
    "2MB", "2M", "2m", "2Mi", "2MiB", "2 mb", "2.0MB", "2048KB", "2048Ki", "2097152B",
    "0.001953125GB",
];
const NOT_SIZES: &[&str] = &["-2MB", "MB", "2XB", "1,5MB", "1 2MB", "2i", "nan", "90s"];

/// The flags for which a bare number is a duration, with its unit. All others refuse one.
const BARE_DURATIONS: [(&str, &str); 3] = [
    ("seconds", "s"),
    ("round-trip-ms", "ms"),
    ("jitter-ms", "ms"),
];
/// The flags for which a bare number is in MB. For all others it is in bytes.
const IN_MEGABYTES: [&str; 3] = ["mem", "disk", "size"];

fn flags(command: &Command) -> Vec<Arg> {
    let own = command
        .get_arguments()
        .filter(|it| it.get_action().takes_values());
    own.cloned()
        .chain(command.get_subcommands().flat_map(flags))
        .collect()
}

fn has_value_name(flag: &Arg, name: &str) -> bool {
    let names = flag.get_value_names().unwrap_or_default();
    names.iter().any(|it| it.split('|').any(|it| it == name))
}

fn flags_that_take(name: &str) -> Vec<Arg> {
    let mut found = flags(&crate::cli::command());
    found.retain(|flag| has_value_name(flag, name));
    assert!(found.len() > 20, "only {} flags take a {name}", found.len());
    found
}

/// Runs only the flag's parser, without the rules of its command.
fn parse(flag: &Arg, text: &str) -> Option<ArgMatches> {
    let alone = Arg::new("value").value_parser(flag.get_value_parser().clone());
    let command = Command::new("test").arg(alone);
    command.try_get_matches_from(["test", "--", text]).ok()
}

/// Returns the parsed value, in the unit in which the flag keeps it.
fn value(flag: &Arg, text: &str) -> Option<f64> {
    fn get<T: Copy + Send + Sync + 'static>(matches: &ArgMatches) -> Option<T> {
        matches.try_get_one("value").ok()?.copied()
    }
    let matches = &parse(flag, text)?;
    let numbers = [
        get(matches).map(|it: Duration| it.as_secs_f64()),
        get(matches).map(DurationMs::seconds_f64),
        get(matches).map(|it: Span| it.0.seconds_f64()),
        get(matches).map(|it: Megabytes| it.0),
        get(matches).map(|it: Threshold| it.at_most as f64),
        get(matches).and_then(|it| match it {
            StoreSize::Bytes(bytes) => Some(bytes as f64),
            StoreSize::Auto => None,
        }),
        get(matches).map(|it: usize| it as f64),
        get(matches).map(|it: u64| it as f64),
        get::<u32>(matches).map(f64::from),
        get::<f64>(matches),
    ];
    let number = numbers.into_iter().flatten().next();
    Some(number.unwrap_or_else(|| panic!("add the type of --{}", name(flag))))
}

fn name(flag: &Arg) -> &str {
    flag.get_long().unwrap_or(flag.get_id().as_str())
}

#[test]
fn every_duration_flag_accepts_the_same_spellings() {
    for flag in &flags_that_take("DURATION") {
        let name = name(flag);
        // The master keeps most durations as milliseconds.
        let is_in_ms = flag.get_value_parser().type_id() == std::any::TypeId::of::<u64>();
        let expected = if is_in_ms { 5_400_000.0 } else { 5_400.0 };
        for text in DURATIONS {
            assert_eq!(value(flag, text), Some(expected), "--{name} {text}");
        }
        for text in NOT_DURATIONS {
            assert_eq!(value(flag, text), None, "--{name} {text}");
        }
        let unit = BARE_DURATIONS.iter().find(|it| it.0 == name);
        let bare = unit.and_then(|(_, unit)| value(flag, &format!("90{unit}")));
        assert_eq!(value(flag, "90"), bare, "--{name} 90");
    }
}

#[test]
fn every_size_flag_accepts_the_same_spellings() {
    for flag in &flags_that_take("SIZE") {
        let name = name(flag);
        let bare = if IN_MEGABYTES.contains(&name) {
            2
        } else {
            2 << 20
        };
        for text in SIZES.iter().copied().chain([bare.to_string().as_str()]) {
            assert_eq!(value(flag, text), Some(f64::from(bare)), "--{name} {text}");
        }
        for text in NOT_SIZES {
            assert_eq!(value(flag, text), None, "--{name} {text}");
        }
    }
}

#[test]
fn bare_number_that_is_absurd_as_bytes_is_refused() {
    for flag in &flags_that_take("SIZE") {
        let name = name(flag);
        if IN_MEGABYTES.contains(&name) {
            continue;
        }
        for text in ["1", "0.5", "100", " 512 ", "2048"] {
            assert_eq!(value(flag, text), None, "--{name} {text}");
        }
    }
    let read = |wanted: &str, text| {
        let all = flags_that_take("SIZE");
        value(all.iter().find(|it| name(it) == wanted).unwrap(), text)
    };
    assert_eq!(read("max-request-header", "8192"), Some(8192.0));
    assert_eq!(read("container-log-max-size", "100B"), Some(100.0));
    assert_eq!(read("container-log-max-size", "0"), Some(0.0));
    for total in ["fetcher-cache-size", "max-state-size", "max-request-memory"] {
        assert_eq!(read(total, "102400"), None, "--{total}");
    }
}

/// The tests above find their flags by the names of the values.
#[test]
fn flag_that_takes_a_duration_or_size_names_its_value_so() {
    #[rustfmt::skip]
    let words = [
        "ms", "seconds", "minutes", "timeout", "interval", "delay", "period", "deadline", "ttl",
        "size", "bytes", "megabytes", "mem",
    ];
    let mut unnamed = flags(&crate::cli::command());
    unnamed.retain(|flag| {
        let accepts = |text| parse(flag, text).is_some();
        let has_units = (accepts("90s") || accepts("2MB")) && !accepts("2x");
        let has_such_name = words.contains(&name(flag).rsplit('-').next().unwrap());
        let is_named = has_value_name(flag, "DURATION") || has_value_name(flag, "SIZE");
        (has_units || has_such_name) && !is_named
    });
    assert_eq!(Vec::from_iter(unnamed.iter().map(name)), [""; 0]);
}
