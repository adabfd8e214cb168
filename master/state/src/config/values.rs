//! Parses the values of flags.

use std::collections::BTreeMap;
use std::convert::Infallible;

use anyhow::{anyhow, bail};
use caprock_model::release::PREVIOUS;
use caprock_proto::MesosMessage as _;
use caprock_proto::mesos::v1::DomainInfo;
use caprock_registry::{OLDEST_REVISION, REVISION};

use super::MemberId;

/// The members of a new cluster.
pub type Quorum = BTreeMap<MemberId, String>;

/// Parses a member list such as `1=10.0.0.1:5050,2=10.0.0.2:5050,3=10.0.0.3:5050`.
pub fn quorum(text: &str) -> anyhow::Result<Quorum> {
    let mut members = Quorum::new();
    for part in text.split(',').map(str::trim).filter(|p| !p.is_empty()) {
        let member = part.split_once('=').and_then(|(id, address)| {
            let id = id.parse::<u64>().ok().filter(|id| *id > 0)?;
            let (host, port) = address.rsplit_once(':')?;
            port.parse::<u16>().ok()?;
            (!host.is_empty()).then(|| (id, address.to_owned()))
        });
        let (id, address) = member.ok_or_else(|| {
            anyhow!("invalid member '{part}': expected ID=HOST:PORT, such as 1=10.0.0.1:5050")
        })?;
        if members.insert(id, address).is_some() {
            bail!("member {id} is listed twice");
        }
    }
    match members.is_empty() {
        true => Err(anyhow!("the member list is empty")),
        false => Ok(members),
    }
}

/// The default value, which means that `--quorum` was omitted. An empty value is an error: it
/// usually comes from an unset variable, and this member would form a separate cluster.
pub(super) const NO_QUORUM: &str = "none";

pub(super) fn quorum_or_none(text: &str) -> anyhow::Result<Quorum> {
    match text {
        NO_QUORUM => Ok(Quorum::new()),
        given => quorum(given),
    }
}

/// Parses an item of a list, which may have a space after each comma.
pub(super) fn name(text: &str) -> Result<String, Infallible> {
    Ok(text.trim().to_owned())
}

/// Parses the `host:port` of a master.
pub(super) fn master_address(text: &str) -> anyhow::Result<String> {
    let address = text.trim();
    match address.rsplit_once(':') {
        Some((host, port)) if !host.is_empty() && port.parse::<u16>().is_ok() => Ok(address.into()),
        _ => bail!("expected HOST:PORT, such as 10.0.0.1:5050"),
    }
}

/// Parses the URL of an OpenID issuer, which has neither a query nor a fragment.
pub(super) fn issuer(text: &str) -> anyhow::Result<String> {
    let url = text.parse::<http::Uri>().ok();
    let is_web = |url: &http::Uri| matches!(url.scheme_str(), Some("https" | "http"));
    match url.is_some_and(|url| is_web(&url)) && !text.contains(['?', '#']) {
        true => Ok(text.to_owned()),
        false => Err(anyhow!(
            "expected a URL without a query, such as https://caprock.example.com"
        )),
    }
}

/// Parses a log revision to which this version can be pinned.
pub(super) fn revision(text: &str) -> anyhow::Result<u32> {
    match text.parse() {
        Ok(revision @ OLDEST_REVISION..=REVISION) => Ok(revision),
        Ok(..OLDEST_REVISION) => anyhow::bail!(
            "this version cannot keep a log revision below {OLDEST_REVISION}, which is that of \
             release {PREVIOUS}; remove the pin from every master to finish the previous upgrade, \
             or keep running {PREVIOUS}"
        ),
        _ => anyhow::bail!("expected a log revision, such as {OLDEST_REVISION} for {PREVIOUS}"),
    }
}

/// Parses `25%`, as in Mesos, or `25`.
pub(super) fn percent(text: &str) -> anyhow::Result<usize> {
    let number = text.trim().trim_end_matches('%').parse::<usize>().ok();
    let percent = number.filter(|percent| *percent <= 100);
    percent.ok_or_else(|| {
        anyhow!("invalid percentage '{text}': expected an integer from 0 to 100, such as 25%")
    })
}

pub(super) fn domain(json: &str) -> anyhow::Result<DomainInfo> {
    Ok(DomainInfo::from_json(json.as_bytes())?)
}

/// Parses a duration into milliseconds.
pub fn milliseconds(text: &str) -> anyhow::Result<u64> {
    Ok(caprock_model::parse_duration(text)?.0.unsigned_abs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quorum_is_a_list_of_numbered_addresses() {
        let members = quorum("1=a:5050, 2=b:5050").unwrap();
        assert_eq!(members[&2], "b:5050");
        for bad in ["", "a:5050", "0=a:1", "1=a", "1=:1", "1=a:1,1=b:1", "x=a:1"] {
            assert!(quorum(bad).is_err(), "{bad:?} was accepted");
        }
    }

    #[test]
    fn percent_sign_is_optional() {
        assert_eq!(["25%", "100"].map(|text| percent(text).unwrap()), [25, 100]);
        for bad in ["", "%", "101%", "-1%", "2.5%"] {
            assert!(percent(bad).is_err(), "{bad:?} was accepted");
        }
    }
}
