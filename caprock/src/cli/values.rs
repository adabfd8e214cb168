//! Parsers of the values that several commands share.

use std::net::Ipv6Addr;

use anyhow::ensure;
use caprock_client::Masters;
use caprock_client::masters::without_password;
use caprock_jobs::spec::Span;

/// The master that a command contacts if nothing names another one.
pub const LOCAL_MASTER: &str = "127.0.0.1:5050";
const MASTER_PORT: u16 = 5050;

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
}
