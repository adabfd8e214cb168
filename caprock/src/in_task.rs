//! The cluster in whose task this command runs, as the task's environment describes it.

use std::path::PathBuf;

use anyhow::Context;
use caprock_model::secrets::{IDENTITY_VARIABLE, TOKEN_FILE};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

/// Returns the masters of the task's cluster. There are none outside a task.
pub fn masters() -> Vec<String> {
    masters_in(&std::env::var("CAPROCK_DISCOVERY").unwrap_or_default())
}

fn masters_in(discovery: &str) -> Vec<String> {
    // The task's agent answers only lookups.
    let urls = discovery.split_whitespace();
    let urls = urls.filter(|url| !url.contains("/task-lookup/"));
    let urls = urls.filter_map(|url| Some(url.rsplit_once("/services")?.0));
    let addresses = urls.map(|url| url.trim_start_matches("http://").to_owned());
    addresses.collect()
}

fn is_subset(some: &[String], all: &[String]) -> bool {
    let host = |address: &str| address.rsplit("://").next().map(str::to_owned);
    let is_among = |address: &String| all.iter().any(|it| host(it) == host(address));
    !some.is_empty() && some.iter().all(is_among)
}

/// The directory with the tokens of a task whose job has an `identity`.
pub struct Tokens(PathBuf);

impl Tokens {
    /// Returns the task's tokens if these masters are its own. No other cluster may see them.
    pub fn for_masters(addresses: &[String]) -> Option<Self> {
        let directory = std::env::var_os(IDENTITY_VARIABLE).filter(|it| !it.is_empty())?;
        is_subset(addresses, &masters()).then(|| Self(directory.into()))
    }

    /// Reads the current token, which the agent replaces before it expires.
    pub fn read(&self) -> anyhow::Result<String> {
        let token = caprock_process::source::read_file(&self.0.join(TOKEN_FILE));
        token.context("cannot read the token of this task")
    }

    /// Returns the CAs of the masters. There are none if the masters have TLS off.
    pub fn authorities(&self) -> anyhow::Result<Vec<CertificateDer<'static>>> {
        let path = self.0.join("ca.pem");
        let read = CertificateDer::pem_file_iter(&path).and_then(Iterator::collect);
        read.with_context(|| format!("cannot read {}", path.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_masters_of_the_task_count_as_its_own() {
        let own = masters_in(
            "http://a:2/task-lookup/t/services \
             https://services:1/services/@shop http://b:1/services",
        );
        assert_eq!(own, ["https://services:1", "b:1"]);
        let is_own = |addresses: &str| {
            let addresses = Vec::from_iter(addresses.split_whitespace().map(str::to_owned));
            is_subset(&addresses, &own)
        };
        assert!(is_own("services:1 https://b:1"));
        assert!(!is_own("b:1 other:1") && !is_own(""));
    }
}
