//! Parses the values of `docker run` options.

use crate::error::ValueError;

/// Parses a boolean. An empty value means true, as with a bare `--read-only`.
pub fn is_on(text: &str) -> Result<bool, ValueError> {
    match text.trim().to_ascii_lowercase().as_str() {
        "" | "1" | "t" | "true" | "y" | "yes" | "on" => Ok(true),
        "0" | "f" | "false" | "n" | "no" | "off" => Ok(false),
        other => Err(ValueError::invalid(other, "true or false")),
    }
}

/// Parses a size such as `64m`. As in Docker, a bare number is in bytes.
pub fn bytes(text: &str) -> Result<u64, ValueError> {
    caprock_model::units::parse_bytes(text).map_err(|_| ValueError::Size(text.trim().into()))
}

/// Parses `name=value` and trims both parts.
pub fn pair(text: &str) -> Result<(String, String), ValueError> {
    let (name, value) = text
        .split_once('=')
        .ok_or_else(|| ValueError::invalid(text, "NAME=VALUE"))?;
    match name.trim() {
        "" => Err(ValueError::invalid(text, "a name before '='")),
        name => Ok((name.into(), value.trim().into())),
    }
}

/// Parses a signal such as `SIGQUIT`, `quit` or `3`.
pub fn signal(text: &str) -> Result<i32, ValueError> {
    let upper = text.trim().to_ascii_uppercase();
    let name = upper.strip_prefix("SIG").unwrap_or(&upper);
    const NAMES: [&str; 31] = [
        "HUP", "INT", "QUIT", "ILL", "TRAP", "ABRT", "BUS", "FPE", "KILL", "USR1", "SEGV", "USR2",
        "PIPE", "ALRM", "TERM", "STKFLT", "CHLD", "CONT", "STOP", "TSTP", "TTIN", "TTOU", "URG",
        "XCPU", "XFSZ", "VTALRM", "PROF", "WINCH", "IO", "PWR", "SYS",
    ];
    const REAL_TIME_MIN: i32 = 34;
    const MAX: i32 = 64;
    let known = NAMES.iter().position(|one| *one == name);
    let known = known.and_then(|index| i32::try_from(index + 1).ok());
    let real_time = name.strip_prefix("RTMIN").map(|offset| {
        let offset = if offset.is_empty() {
            Some(0)
        } else {
            offset.parse().ok()
        };
        offset.and_then(|offset: i32| REAL_TIME_MIN.checked_add(offset))
    });
    known
        .or(real_time.flatten())
        .or_else(|| name.parse().ok())
        .filter(|number| (1..=MAX).contains(number))
        .ok_or_else(|| ValueError::unknown("signal", text.trim()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_use_binary_units() {
        for (text, expected) in [
            ("64m", 64 << 20),
            ("64MB", 64 << 20),
            (" 64 MiB ", 64 << 20),
            ("1.5g", 3 << 29),
            ("1024", 1024),
            ("7b", 7),
        ] {
            assert_eq!(bytes(text), Ok(expected), "{text}");
        }
        for text in ["", "m", "-1", "1x", "1e30g", "nan", "1 2m"] {
            assert!(bytes(text).is_err(), "{text}");
        }
    }

    #[test]
    fn signals_and_booleans_accept_common_spellings() {
        for (text, expected) in [
            ("SIGQUIT", 3),
            ("quit", 3),
            ("15", 15),
            ("SIGRTMIN+3", 37),
            ("RTMIN", 34),
        ] {
            assert_eq!(signal(text), Ok(expected), "{text}");
        }
        for text in ["", "SIGFOO", "0", "65", "RTMIN+99", "-9"] {
            assert!(signal(text).is_err(), "{text}");
        }
        assert_eq!((is_on(""), is_on("False")), (Ok(true), Ok(false)));
        assert!(is_on("perhaps").is_err());
        assert_eq!(pair("a = b=c"), Ok(("a".into(), "b=c".into())));
        assert!(pair("a").is_err() && pair("=b").is_err());
    }
}
