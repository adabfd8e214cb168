//! Parsers of the values that several commands share, so that all accept the same units.

use std::convert::Infallible;
use std::net::Ipv6Addr;
use std::time::Duration;

use anyhow::{anyhow, ensure};
use caprock_client::Masters;
use caprock_client::masters::without_password;
use caprock_jobs::spec::{Megabytes, Span, parse_cpus};

/// The master that a command contacts if nothing names another one.
pub const LOCAL_MASTER: &str = "127.0.0.1:5050";
const MASTER_PORT: u16 = 5050;

/// Parses a duration such as `200ms`, `10secs` or `5mins`, or a short form such as `10s` or `5m`.
pub fn duration(text: &str) -> anyhow::Result<Duration> {
    let parsed = caprock_model::parse_duration(text)?;
    let ms = u64::try_from(parsed.0).map_err(|_| anyhow!("a duration cannot be negative"))?;
    Ok(Duration::from_millis(ms))
}

/// Parses the time limit that replaces a job's. In Slurm, `+1h` adds an hour; taking it for a limit
/// of one hour would stop the tasks that it was meant to extend.
pub fn new_time_limit(text: &str) -> anyhow::Result<Span> {
    ensure!(
        !text.trim_start().starts_with('+'),
        "a time limit cannot be relative: give the new total, counted from the start of a task"
    );
    Ok(Span::parse(text)?)
}

/// Parses a list of addresses. One without a port has the default port of a master.
pub fn masters(text: &str) -> anyhow::Result<Masters> {
    ensure!(
        !text.starts_with("zk://"),
        "Caprock does not use ZooKeeper: list the masters, such as m1:5050,m2:5050,m3:5050"
    );
    // A password may contain a comma, so the error has to be built from the whole text.
    if without_password(text) != text {
        return Ok(text.parse()?);
    }
    let addresses: Vec<String> = text.split(',').map(with_port).collect();
    let masters = addresses.join(",").parse().or_else(|_| text.parse())?;
    Ok(crate::learned::shared(masters))
}

fn with_port(address: &str) -> String {
    let address = address.trim().trim_end_matches('/');
    let host = address.split_once("://").map_or(address, |(_, host)| host);
    if address.parse::<Ipv6Addr>().is_ok() {
        return format!("[{address}]:{MASTER_PORT}");
    }
    // A bare number is a port without a host, or the count that `caprock dev --masters` takes.
    let is_name = !host.contains(':') && !host.bytes().all(|byte| byte.is_ascii_digit());
    match is_name || host.ends_with(']') {
        true => format!("{address}:{MASTER_PORT}"),
        false => address.to_owned(),
    }
}

/// Parses an amount such as `512` or `2GB` into MB.
pub fn megabytes(text: &str) -> anyhow::Result<f64> {
    Ok(text
        .parse()
        .or_else(|_| Megabytes::parse(text).map(|it| it.0))?)
}

/// Parses an amount like [`megabytes`], and rounds it up to a whole, positive number.
pub fn whole_megabytes(text: &str) -> anyhow::Result<u32> {
    let amount = megabytes(text)?.ceil();
    let range = 1.0..=f64::from(u32::MAX);
    ensure!(
        range.contains(&amount),
        "the size must be between 1MB and 4095TB"
    );
    Ok(amount as u32)
}

/// Parses a list of resources with [`without_units`]. The command validates the rest.
pub fn resources(text: &str) -> Result<String, Infallible> {
    Ok(without_units(text))
}

/// Converts `cpus:500m;mem(db):2GB` to Mesos' syntax, which has no units. Anything else, such as
/// JSON, stays as it is.
pub fn without_units(text: &str) -> String {
    let convert = |part: &str| {
        let (name, value) = part.split_once(':')?;
        let number = match name.split('(').next()?.trim() {
            "cpus" => parse_cpus(value).ok()?,
            "mem" | "disk" => Megabytes::parse(value).ok()?.0,
            _ => return None,
        };
        let has_unit = value.trim().parse::<f64>().is_err();
        has_unit.then(|| format!("{name}:{number}"))
    };
    let parts = text.split(';');
    let parts = parts.map(|part| convert(part).unwrap_or_else(|| part.to_owned()));
    parts.collect::<Vec<_>>().join(";")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relative_time_limit_is_refused() {
        assert_eq!(new_time_limit("1h").unwrap(), Span::secs(3600));
        for relative in ["+1h", " +01:00:00", "-1h"] {
            assert!(new_time_limit(relative).is_err(), "{relative}");
        }
    }

    #[test]
    fn master_without_a_port_has_the_default_port() {
        let parsed = masters("a, b:1,https://c/,[fd00::1],::1,10.0.0.1,").unwrap();
        let expected = "a:5050 b:1 https://c:5050 [fd00::1]:5050 [::1]:5050 10.0.0.1:5050";
        assert_eq!(parsed.addresses().join(" "), expected);
        for wrong in [
            "",
            "3",
            ":5050",
            "a:",
            "a/b",
            "ann:pass,word@a",
            "zk://a/mesos",
        ] {
            let error = masters(wrong).unwrap_err().to_string();
            assert!(!error.contains("pass"), "{error}");
        }
    }

    #[test]
    fn only_amounts_with_units_are_converted() {
        let text = "cpus:500m; mem(db):2GB;disk:10.0;ports:[1-2];licences:5m";
        let expected = "cpus:0.5; mem(db):2048;disk:10.0;ports:[1-2];licences:5m";
        assert_eq!(without_units(text), expected);
        assert_eq!(whole_megabytes("1.5GB").unwrap(), 1536);
        assert!(whole_megabytes("0").is_err());
    }
}
