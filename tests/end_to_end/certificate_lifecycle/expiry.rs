//! The warnings about certificates that do not renew themselves.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Result, ensure};
use caprock_pki::{CertificateDir, LocalCertificate};
use caprock_tests::cluster::{free_ports, test_dir};
use caprock_tests::{Cluster, eventually, wire};
use caprock_tls::files::Files;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, SanType};
use serde_json::Value;

use crate::command;

const DAY: Duration = Duration::from_secs(86_400);

/// A company's CA. All its certificates have the same key, so a renewal changes one file.
struct Company {
    dir: PathBuf,
    issuer: Issuer<'static, KeyPair>,
    key: KeyPair,
}

impl Company {
    fn new(dir: &Path) -> Result<Self> {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "CA");
        let (ca_key, key) = (KeyPair::generate()?, KeyPair::generate()?);
        fs::write(dir.join("ca.der"), params.self_signed(&ca_key)?.der())?;
        fs::write(dir.join("key.der"), key.serialize_der())?;
        let (dir, issuer) = (dir.to_owned(), Issuer::new(params, ca_key));
        Ok(Self { dir, issuer, key })
    }

    /// Issues a certificate for 90 days, and returns the flags that name it.
    fn issue(&self, identity: &str, days_left: u32) -> Result<[String; 3]> {
        let mut params = CertificateParams::new(["localhost", "127.0.0.1"].map(str::to_owned))?;
        let uri = format!("caprock://any/{identity}");
        params.subject_alt_names.push(SanType::URI(uri.try_into()?));
        let ends = SystemTime::now() + DAY * days_left;
        (params.not_before, params.not_after) = ((ends - DAY * 90).into(), ends.into());
        let file = identity.replace('/', "-") + ".der";
        let certificate = params.signed_by(&self.key, &self.issuer)?;
        fs::write(self.dir.join(&file), certificate.der())?;
        let files = [
            ("cert", file.as_str()),
            ("key", "key.der"),
            ("ca", "ca.der"),
        ];
        Ok(files.map(|(flag, file)| format!("--tls-{flag}={}", self.dir.join(file).display())))
    }

    /// Stores a login in the directory `login`, and returns the flag that names it.
    fn log_in(&self, days_left: u32) -> Result<String> {
        self.issue("operator/ann", days_left)?;
        let files = Files {
            certificate: Some(self.dir.join("operator-ann.der")),
            key: Some(self.dir.join("key.der")),
            authorities: Some(self.dir.join("ca.der")),
            ..Files::default()
        };
        let (material, dir) = (files.read()?, self.dir.join("login"));
        let own = material.own.expect("the files have a certificate");
        CertificateDir::new(dir.clone())
            .store(&LocalCertificate::new(own, material.authorities)?)?;
        Ok(format!("--identity={}", dir.display()))
    }
}

/// Waits until the check of certificates has this status, and these texts in its detail.
async fn wait_for_check(cluster: &Cluster, status: &str, texts: &[&str]) {
    eventually(texts[0], async || {
        let address = cluster.masters[cluster.leader().await].address();
        let verdict: Value = serde_json::from_str(&wire::get(&address, "/status").await?.text())?;
        let mut checks = verdict["checks"].as_array().into_iter().flatten();
        let check = checks.find(|it| it["name"] == "certificates");
        let detail = check
            .and_then(|it| it["detail"].as_str())
            .unwrap_or_default();
        ensure!(texts.iter().all(|it| detail.contains(it)), "{verdict}");
        ensure!(check.is_some_and(|it| it["status"] == status), "{verdict}");
        Ok(())
    })
    .await;
}

#[tokio::test]
async fn status_names_expiring_files_until_they_are_renewed_but_no_login() -> Result<()> {
    let dir = test_dir()?;
    let company = Company::new(dir.path())?;
    let master = company.issue("master/1", 2)?;
    let flags = master.each_ref().map(String::as_str);
    let mut cluster = Cluster::start_masters(dir, &free_ports(1)?, &flags)?;
    let agent = company.issue("agent/localhost", 3)?;
    cluster.start_agent(&agent.each_ref().map(String::as_str))?;
    let gateway = company.issue("gateway/g", 4)?;
    let flags = gateway.each_ref().map(String::as_str);
    let mut gateway = cluster.start_gateway(&flags).await?;
    let holders = ["master 1 (", "agent localhost (", "gateway at 127.0.0.1 ("];
    wait_for_check(&cluster, "warning", &holders).await;

    for identity in ["master/1", "agent/localhost", "gateway/g"] {
        company.issue(identity, 89)?;
    }
    wait_for_check(&cluster, "ok", &["3 from --tls-cert"]).await;
    gateway.kill();
    wait_for_check(&cluster, "ok", &["2 from --tls-cert"]).await;

    let masters = format!("--masters={}", cluster.addresses());
    for (days_left, warns) in [(20, false), (2, true)] {
        let login = company.log_in(days_left)?;
        let ended = command::run(&["status", &masters, &login]).await?;
        assert!(
            ended.success && !ended.stdout.contains("login"),
            "{ended:?}"
        );
        assert_eq!(ended.stderr.contains("caprock login"), warns, "{ended:?}");
    }
    Ok(())
}
