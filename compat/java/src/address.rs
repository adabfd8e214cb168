//! Parses the master address that a framework is configured with: one or more `HOST:PORT`, a
//! ZooKeeper URL, or a file that contains one of these.

use anyhow::{Result, anyhow};
use caprock_client::Masters;
use caprock_zookeeper::ZkUrl;

/// The way in which masters are located.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Address {
    Masters(Masters),
    /// The masters are registered in ZooKeeper, and may change between lookups.
    ZooKeeper {
        url: ZkUrl,
        /// The result of the last lookup. Until the first, ZooKeeper's servers are a placeholder.
        masters: Masters,
        is_found: bool,
    },
}

impl Address {
    /// Returns the masters for a client. All clients share the members that they learn.
    pub fn masters(&self) -> Masters {
        let (Self::Masters(masters) | Self::ZooKeeper { masters, .. }) = self;
        masters.clone()
    }
}

/// Parses a list of `HOST:PORT`.
pub fn to_masters(addresses: &[String]) -> Result<Masters> {
    Ok(addresses.join(",").parse()?)
}

/// Parses the address that was passed to the driver.
///
/// # Errors
/// Returns a message for the framework's operator.
pub fn parse(text: &str) -> Result<Address> {
    let text = text.trim();
    if let Some(path) = text.strip_prefix("file://") {
        let content = std::fs::read_to_string(path)
            .map_err(|error| anyhow!("the file with the master's address, {path}: {error}"))?;
        return named(content.trim());
    }
    named(text)
}

fn named(text: &str) -> Result<Address> {
    let text = text.strip_prefix("mesos://").unwrap_or(text);
    if text.starts_with("zk://") {
        let url: ZkUrl = text.parse()?;
        return Ok(Address::ZooKeeper {
            masters: to_masters(&url.servers)?,
            url,
            is_found: false,
        });
    }
    // libmesos prints addresses as master@10.0.0.1:5050.
    let hosts: Vec<&str> = text
        .split([',', ';'])
        .map(|one| one.trim().trim_start_matches("master@"))
        .collect();
    Ok(Address::Masters(hosts.join(",").parse()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn framework_style_addresses_are_parsed() {
        let file = std::env::temp_dir().join(format!("caprock-address-{}", std::process::id()));
        std::fs::write(&file, "a:1,b:2\n").unwrap();
        let in_file = format!("file://{}", file.display());
        for (text, wanted) in [
            ("10.0.0.1:5050", "10.0.0.1:5050"),
            (" master@a:1 ", "a:1"),
            ("a:1, b:2,c:3", "a:1,b:2,c:3"),
            ("mesos://a:1;http://b:2/", "a:1,b:2"),
            (&in_file, "a:1,b:2"),
        ] {
            let wanted = Address::Masters(wanted.parse().unwrap());
            assert_eq!(parse(text).unwrap(), wanted, "{text}");
        }
        std::fs::remove_file(&file).unwrap();
        assert!(
            parse(&in_file)
                .unwrap_err()
                .to_string()
                .contains("No such file")
        );
        for text in ["zk://a:2181,b:2181/mesos", "mesos://zk://a/mesos"] {
            assert!(
                matches!(parse(text), Ok(Address::ZooKeeper { .. })),
                "{text}"
            );
        }
    }

    #[test]
    fn invalid_address_names_the_expected_form() {
        assert!(
            parse("zk://a:2181")
                .unwrap_err()
                .to_string()
                .contains("HOST:PORT/PATH")
        );
        for bad in ["", "a", "local", "a:x"] {
            assert!(
                parse(bad)
                    .unwrap_err()
                    .to_string()
                    .contains("10.0.0.1:5050"),
                "{bad}"
            );
        }
    }
}
