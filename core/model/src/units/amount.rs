//! Sizes and CPUs: `512`, `2Gi`, `1.5 GB`, `500m`. As in Mesos, units are powers of 1024.
//!
//! `parse-size` is not used. It rounds to bytes, so an unchanged `mem: 1.1GB` would differ from the
//! stored job and replace a service's instances, and it reads `1 2m` as 12 MB and `2i` as 2.

use crate::Invalid;

const MEGABYTE: f64 = 1024.0 * 1024.0;

/// Parses a size into bytes, which are also the unit of a bare number. It drops a fraction.
///
/// # Errors
/// The text is not a size.
pub fn parse_bytes(text: &str) -> Result<u64, Invalid> {
    Ok(size(text, 1.0)? as u64)
}

/// Like [`parse_bytes`], but rejects a positive bare number below `PLAUSIBLE`. Jobs and resources
/// count in MB, so such a number was not meant as bytes.
///
/// # Errors
/// The text is not a size, or needs a unit.
pub fn parse_limit<const PLAUSIBLE: u64>(text: &str) -> Result<u64, Invalid> {
    let (bytes, text) = (parse_bytes(text)?, text.trim());
    let is_implausible = |number: f64| number > 0.0 && bytes < PLAUSIBLE;
    if text.parse().is_ok_and(is_implausible) {
        return Err(Invalid(format!(
            "a size needs a unit, such as {text}MB; without one it would be {text} bytes"
        )));
    }
    Ok(bytes)
}

/// Parses a size into MB, which are also the unit of a bare number.
///
/// # Errors
/// The text is not a size.
pub fn parse_megabytes(text: &str) -> Result<f64, Invalid> {
    Ok(size(text, MEGABYTE)? / MEGABYTE)
}

/// Like [`parse_megabytes`], but rounds up to a whole, positive number.
///
/// # Errors
/// The text is not a size, is zero, or is too large.
pub fn parse_whole_megabytes(text: &str) -> Result<u32, Invalid> {
    let amount = parse_megabytes(text)?.ceil();
    if !(1.0..=f64::from(u32::MAX)).contains(&amount) {
        return Err("the size must be between 1MB and 4095TB".into());
    }
    Ok(amount as u32)
}

/// Returns bytes. Every factor is a power of two, so no precision is lost.
fn size(text: &str, default_factor: f64) -> Result<f64, Invalid> {
    let text = text.trim();
    let number = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let factor = match &*text[number.len()..].to_ascii_lowercase() {
        "" => Some(default_factor),
        "b" => Some(1.0),
        "k" | "kb" | "ki" | "kib" => Some(1024.0),
        "m" | "mb" | "mi" | "mib" => Some(MEGABYTE),
        "g" | "gb" | "gi" | "gib" => Some(MEGABYTE * 1024.0),
        "t" | "tb" | "ti" | "tib" => Some(MEGABYTE * MEGABYTE),
        "p" | "pb" | "pi" | "pib" => Some(MEGABYTE * MEGABYTE * 1024.0),
        _ => None,
    };
    let number = number.trim_end().parse::<f64>().ok();
    match number.zip(factor).map(|(number, factor)| number * factor) {
        Some(bytes) if (0.0..i64::MAX as f64).contains(&bytes) => Ok(bytes),
        Some(bytes) if bytes > 0.0 => Err(Invalid(format!("size '{text}' is too large"))),
        _ => Err(Invalid(format!(
            "'{text}' is not a size: write a number with a unit, such as 512MB or 2Gi"
        ))),
    }
}

/// Parses a number of CPUs: `2`, `0.5`, or millicores as in Kubernetes (`500m`).
///
/// # Errors
/// The text has none of these forms.
pub fn parse_cpus(text: &str) -> Result<f64, Invalid> {
    let cpus = match text.trim().strip_suffix('m') {
        Some(millicores) => millicores.trim().parse().map(|milli: f64| milli / 1000.0),
        None => text.trim().parse(),
    };
    let invalid = |_| format!("invalid number of CPUs '{text}': write it such as 2, 0.5 or 500m");
    Ok(cpus.map_err(invalid)?)
}

/// Parses the amount of the resource with this name. Only CPUs, memory and disk space have units.
pub fn parse_amount(name: &str, text: &str) -> Option<f64> {
    text.trim().parse().ok().or_else(|| match name {
        "cpus" => parse_cpus(text).ok(),
        "mem" | "disk" => parse_megabytes(text).ok(),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_bare_number_depends_on_the_setting() {
        assert_eq!(
            (parse_bytes("512"), parse_megabytes("512")),
            (Ok(512), Ok(512.0))
        );
        for text in ["524288B", "512k", "512Ki", ".5M", "0.5 MiB"] {
            assert_eq!(
                (parse_bytes(text), parse_megabytes(text)),
                (Ok(512 << 10), Ok(0.5))
            );
        }
        for text in [
            "2i", "2ib", "2BB", "1 2m", "1,5G", "inf", "NaN", "-1k", "8192P",
        ] {
            assert!(
                parse_bytes(text).is_err() && parse_megabytes(text).is_err(),
                "{text}"
            );
        }
    }

    /// A stored job has these values, and must equal its file when that is submitted again.
    #[test]
    fn megabytes_are_not_rounded() {
        let parsed = ["0.1", "1.1GB", "100KB"].map(|text| parse_megabytes(text).unwrap());
        assert_eq!(parsed, [0.1, 1.1 * 1024.0, 100.0 / 1024.0]);
    }

    #[test]
    fn whole_megabytes_are_rounded_up_and_positive() {
        assert_eq!(
            ["1.5GB", "1KB"].map(parse_whole_megabytes),
            [Ok(1536), Ok(1)]
        );
        assert!(parse_whole_megabytes("0").is_err() && parse_whole_megabytes("4096TB").is_err());
    }

    #[test]
    fn cpus_accept_millicores() {
        assert_eq!(
            ["500m", "0.5", "2"].map(parse_cpus),
            [Ok(0.5), Ok(0.5), Ok(2.0)]
        );
        for text in ["0,5", "500M", "500MHz", "m", ""] {
            assert!(parse_cpus(text).is_err(), "{text}");
        }
    }
}
