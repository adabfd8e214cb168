//! Keeps an upgrade from closing a cluster that relied on the defaults of 0.8.0 and earlier.
//!
//! Those releases admitted every caller without `--tls require`, and made every login an
//! administrator without `--acls`. Closing such a cluster would cut off its frameworks and kill
//! their tasks, so its master does not start until the flags say who has access. The package makes
//! the same decision in `caprock.preinst`.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, bail};
use caprock_auth::credentials::Credentials;
use caprock_master_backups::offline;
use caprock_master_state::config::MasterConfig;
use caprock_process::atomic_file::{self, Survives};
use caprock_process::invalid_setting::InvalidSetting;
use caprock_process::{manual, threads};
use caprock_proto::caprock::registry::IdentityRole;
use caprock_registry::Registry;
use caprock_tls::{IpNet, Mode};

/// The file that marks a data directory as one that needs no choice. It saves reading the log twice
/// at each start, and identifies a new cluster that has not stored its settings yet.
const MARK: &str = "closed-by-default";
const LOOPBACK: &str = "127.0.0.0/8,::1/128";
const EVERYWHERE: &str = "0.0.0.0/0,::/0";
/// The maximum number of networks in the message.
const NETWORKS_MAX: usize = 8;

/// The result of a [`check`] that has passed.
#[derive(Debug)]
pub(super) struct Checked {
    needs_mark: bool,
}

impl Checked {
    /// Saves later starts the check. Call it once the log is open, because a master that fails
    /// before that must leave its directory empty for a restore.
    pub(super) fn record(self, config: &MasterConfig) -> anyhow::Result<()> {
        if !self.needs_mark {
            return Ok(());
        }
        let path = config.data_dir.join(MARK);
        let write = || atomic_file::replace(&path, b"", Survives::PowerFailure);
        threads::compute(true, write).with_context(|| format!("cannot write {}", path.display()))
    }
}

/// Reads the data directory, and fails with the flags to add if the operator has to choose.
pub(super) fn check(config: &MasterConfig) -> anyhow::Result<Checked> {
    let requires_tls = config.tls.tls == Some(Mode::Require);
    let has_chosen = config.tls.is_open() || (requires_tls && config.acls.is_some());
    // Flags leave no mark, because the cluster needs them until it has stored its settings.
    if has_chosen || config.data_dir.join(MARK).exists() {
        return Ok(Checked { needs_mark: false });
    }
    let stored = threads::compute(true, || offline::stored_registry(&config.data_dir))?;
    // The first leader at the new log revision stores the settings, even if it has no flags.
    let is_earlier = |it: &Registry| it.cluster_id().is_some() && it.settings().version == 0;
    let Some(registry) = stored.filter(|it| is_earlier(it)) else {
        return Ok(Checked { needs_mark: true });
    };
    let advice = if requires_tls {
        advise_acls(config, &registry)?
    } else {
        let agents = registry.agents().map(|it| &*it.address);
        let masters = config.quorum.values().map(String::as_str);
        advise_opening(config.listen, masters.chain(agents))
    };
    let page = manual::locate("docs/changelog/0.9.0.md");
    bail!(InvalidSetting(format!(
        "{advice}\nThe cluster's data is unchanged, so its old binary can still start. \
         See {page}"
    )))
}

/// The addresses of frameworks and clients are not stored, so only the value that admits every
/// possible caller is certain to cut off nobody.
fn advise_opening<'a>(listen: SocketAddr, known: impl Iterator<Item = &'a str>) -> String {
    let known = known.filter_map(|it| it.parse::<SocketAddr>().ok());
    let hosts = known.chain([listen]).map(|it| it.ip().to_canonical());
    let remote = hosts.filter(|it| !it.is_loopback() && !it.is_unspecified());
    let networks = BTreeSet::from_iter(remote.map(network_of));
    let is_local = listen.ip().to_canonical().is_loopback() && networks.is_empty();
    let value = if is_local { LOOPBACK } else { EVERYWHERE };
    let narrower = if (1..=NETWORKS_MAX).contains(&networks.len()) {
        let networks = Vec::from_iter(networks.iter().map(ToString::to_string)).join(",");
        format!(
            "\nA narrower value must cover every framework and client, besides the masters and \
             agents, which include {networks}."
        )
    } else {
        String::new()
    };
    format!(
        "this cluster has admitted callers without credentials, which this version does only on \
         request. To keep it running as it is, start every master with this flag:\n  \
         --open={value}\nor with this variable, which the old binary ignores:\n  \
         CAPROCK_OPEN={value}{narrower}\nAfter the upgrade, `caprock cluster close` closes the \
         cluster without losing a task."
    )
}

/// Returns the network of the usual size around an address.
fn network_of(host: IpAddr) -> IpNet {
    let prefix = if host.is_ipv4() { 24 } else { 64 };
    IpNet::new_assert(host, prefix).trunc()
}

fn advise_acls(config: &MasterConfig, registry: &Registry) -> anyhow::Result<String> {
    let principals = serde_json::to_string(&logins(config, registry)?)?;
    let unknown = if config.tls.tls_ca.is_some() {
        "\nAdd the names in the client certificates of your own PKI, which the cluster cannot list."
    } else {
        ""
    };
    Ok(format!(
        "this cluster has no ACLs, so every login has been an administrator, and this version \
         grants no rights by default. To keep the rights of its logins, save these ACLs in a \
         file, and start every master with --acls=FILE or CAPROCK_ACLS=FILE:\n  \
         {{\"role_bindings\": [{{\"role\": \"admin\", \"principals\": {principals}}}]}}{unknown}"
    ))
}

/// Returns the principals that have been administrators. People from an OpenID Connect provider
/// have only had the rights of their teams.
fn logins(config: &MasterConfig, registry: &Registry) -> anyhow::Result<BTreeSet<String>> {
    let passwords = Credentials::read(config.credentials.as_deref(), false);
    let passwords = passwords.context("--credentials")?;
    let mut names = BTreeSet::from_iter(passwords.secrets().keys().cloned());
    if let Some(oidc) = &config.oidc {
        names.extend(caprock_login::pipelines(oidc).context("--oidc")?);
    }
    names.extend(certificate_holders(registry).cloned());
    names.retain(|name| !registry.is_revoked(name));
    Ok(names)
}

fn certificate_holders(registry: &Registry) -> impl Iterator<Item = &String> {
    let certificates = registry.pki().certificates();
    let of_people =
        certificates.filter(|it| it.role() == IdentityRole::Operator && it.revoked_ms.is_none());
    of_people.map(|it| &it.id)
}

#[cfg(test)]
mod tests {
    use caprock_model::Millis;
    use caprock_proto::caprock::registry::entry::Command;
    use caprock_proto::caprock::registry::{CertificateRecord, IssueCertificate};
    use caprock_registry::Limits;

    use super::*;

    #[test]
    fn only_valid_certificates_of_people_are_logins() {
        let mut registry = Registry::new(Limits::default());
        for (id, role, revoked_ms) in [
            ("bob", IdentityRole::Operator, None),
            ("left", IdentityRole::Operator, Some(1)),
            ("agent", IdentityRole::Agent, None),
        ] {
            let certificate = Some(CertificateRecord {
                serial: id.into(),
                role: role.into(),
                id: id.to_owned(),
                revoked_ms,
                ..CertificateRecord::default()
            });
            let command = Command::IssueCertificate(IssueCertificate { certificate });
            let entry = caprock_registry::entry(Millis(0), command);
            registry.apply(registry.applied() + 1, &entry).unwrap();
        }
        assert_eq!(registry.pki().certificates().count(), 3);
        assert_eq!(Vec::from_iter(certificate_holders(&registry)), ["bob"]);
    }

    fn advice(listen: &str, known: &[&str]) -> String {
        advise_opening(listen.parse().unwrap(), known.iter().copied())
    }

    #[test]
    fn cluster_on_loopback_is_opened_only_to_its_machine() {
        let text = advice("127.0.0.1:5050", &["127.0.0.1:5051", "localhost:5052"]);
        assert!(text.contains("--open=127.0.0.0/8,::1/128\n"), "{text}");
        assert!(
            text.contains("CAPROCK_OPEN=127.0.0.0/8,::1/128\n"),
            "{text}"
        );
    }

    #[test]
    fn reachable_cluster_keeps_callers_of_unknown_networks() {
        for listen in ["0.0.0.0:5050", "10.0.0.1:5050", "127.0.0.1:5050"] {
            let text = advice(listen, &["10.0.0.2:5050", "10.0.7.9:5051"]);
            assert!(text.contains("--open=0.0.0.0/0,::/0\n"), "{text}");
            assert!(text.contains("include 10.0.0.0/24,10.0.7.0/24."), "{text}");
        }
    }
}
