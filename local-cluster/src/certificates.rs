//! Performs the operator's steps for a cluster that runs with `--tls require`.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use caprock_pki::client::{Proof, role_to_proto};
use caprock_pki::directory::directory_in;
use caprock_pki::{
    AnyToken, Applicant, CertificateDir, JoinToken, LocalCertificate, Masters, NewCluster, Request,
};
use caprock_proto::caprock::identity::CreateTokenRequest;
use caprock_tls::{Mode, Role, Tls};

use crate::retry;

const LIFETIME: Duration = Duration::from_secs(60 * 60);
/// How long a request is retried. It fails while the masters replace their first certificates.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Issues tokens and certificates for the cluster whose first master stores its data in
/// `master-1` below `dir`.
#[derive(Debug, Clone)]
pub struct Certificates {
    dir: PathBuf,
    masters: Vec<String>,
}

impl Certificates {
    /// Creates the handle for the masters at these addresses, which need not run yet.
    pub fn new(dir: &Path, masters: &[SocketAddr]) -> Self {
        Self {
            dir: dir.to_owned(),
            masters: masters.iter().map(ToString::to_string).collect(),
        }
    }

    /// Returns the flag with which processes of this role read their token. [`Certificates::form`]
    /// or [`Certificates::invite`] must have stored the token before they start.
    pub fn join_flag(&self, role: Role) -> String {
        let path = self.dir.join(token_file(role));
        format!("--join-token-file={}", path.display())
    }

    /// Returns the directory in which the first master keeps its certificate.
    pub fn of_first_master(&self) -> CertificateDir {
        directory_in(&self.dir.join("master-1"))
    }

    /// Stores the token that forms the cluster, unless the cluster exists already.
    ///
    /// # Errors
    /// Fails if the token cannot be stored.
    pub fn form(&self) -> Result<()> {
        if self.of_first_master().load()?.is_none() {
            self.store(Role::Master, &NewCluster::new(LIFETIME)?.token())?;
        }
        Ok(())
    }

    /// Stores a token for this number of agents or gateways.
    ///
    /// # Errors
    /// Fails if no leader issues the token.
    pub async fn invite(&self, role: Role, uses: usize) -> Result<()> {
        self.store(role, &self.token(role, None, uses).await?.to_string())
    }

    /// Obtains a certificate for each of `count` clients in this process. `id` is the principal of
    /// an operator.
    ///
    /// # Errors
    /// Fails if no leader issues the certificates.
    pub async fn issue(&self, role: Role, id: Option<&str>, count: usize) -> Result<Vec<Tls>> {
        // A name that has rights needs a token that is bound to it.
        let token = self.token(role, id, count).await?;
        let applicant = Applicant {
            role,
            id: id.map(str::to_owned),
            names: Vec::new(),
        };
        let mut clients = Vec::new();
        for _ in 0..count {
            let request = Request::new()?;
            let own = retry(TIMEOUT, async || {
                Masters::join(&self.masters, &applicant, Proof::Token(&token), &request).await
            });
            clients.push(tls_of(&own.await.context("cannot obtain a certificate")?)?);
        }
        Ok(clients)
    }

    async fn token(&self, role: Role, name: Option<&str>, uses: usize) -> Result<JoinToken> {
        let request = CreateTokenRequest {
            role: role_to_proto(role).into(),
            lifetime_ms: u64::try_from(LIFETIME.as_millis())?,
            name: name.unwrap_or_default().to_owned(),
            uses: u32::try_from(uses.max(1))?,
            ..CreateTokenRequest::default()
        };
        let token = retry(TIMEOUT, async || {
            let own = self.of_first_master().load()?;
            let masters = Masters {
                addresses: self.masters.clone(),
                tls: tls_of(&own.context("the first master has no certificate yet")?)?,
            };
            let answer = masters.ask_leader(&request, |mut client, request| async move {
                client.create_token(request).await
            });
            anyhow::Ok(answer.await?.token)
        });
        let token = token.await.context("cannot create a join token")?;
        match token.parse::<AnyToken>()? {
            AnyToken::Join(token) => Ok(token),
            AnyToken::New(_) => bail!("the leader issued a token for a new cluster"),
        }
    }

    fn store(&self, role: Role, token: &str) -> Result<()> {
        Ok(CertificateDir::new(self.dir.clone()).store_token(&token_file(role), token)?)
    }
}

fn token_file(role: Role) -> String {
    match role {
        Role::Master => "new-cluster.token".to_owned(),
        role => format!("{}s.token", role.as_str()),
    }
}

fn tls_of(own: &LocalCertificate) -> Result<Tls> {
    let tls = Tls::new(Mode::Require)?;
    tls.replace(own.material())?;
    Ok(tls)
}
