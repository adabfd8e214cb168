//! A master, a gateway and an agent in one security mode, and the callers that send requests to
//! them.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caprock_pki::CertificateDir;
use caprock_tests::cluster::{free_ports, test_dir};
use caprock_tests::process::binary;
use caprock_tests::wait::WAIT_TIMEOUT;
use caprock_tests::{Cluster, Process, eventually};
use caprock_tls::{Connector, Material, Mode, Role, Tls};
use http_body_util::{BodyExt, Full};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use serde_json::json;

use super::samples::{self, Sample};

pub const READONLY: &str = "--authenticate-http-readonly";
pub const READWRITE: &str = "--authenticate-http-readwrite";
pub const FRAMEWORKS: &str = "--authenticate-http-frameworks";
pub const EXECUTORS: &str = "--authenticate-http-executors";

/// Principals with the password `pw`, their roles, and their `Authorization` headers.
const PEOPLE: [(&str, Option<&str>, &str); 5] = [
    ("guest", None, "Basic Z3Vlc3Q6cHc="),
    ("viewer", Some("viewer"), "Basic dmlld2VyOnB3"),
    ("owner", Some("submitter"), "Basic b3duZXI6cHc="),
    ("other", Some("submitter"), "Basic b3RoZXI6cHc="),
    ("admin", Some("admin"), ADMIN),
];
const ADMIN: &str = "Basic YWRtaW46cHc=";
/// The header encodes `admin:no`.
const WRONG_PASSWORD: &str = "Basic YWRtaW46bm8=";

/// A security mode.
#[derive(Debug, Clone, Copy, Default)]
pub struct Security {
    pub flags: &'static [&'static str],
    pub has_roles: bool,
    pub requires_tls: bool,
}

#[derive(Debug, Default)]
pub struct Caller {
    pub name: &'static str,
    pub has_principal: bool,
    /// Its built-in ACL role.
    pub role: Option<&'static str>,
    /// The role in its certificate.
    pub certificate: Option<Role>,
    password: Option<&'static str>,
    material: Option<Material>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Allowed,
    Unauthenticated,
    Denied,
    Undeclared,
}

pub struct World {
    pub gateway: Process,
    pub cluster: Cluster,
    pub callers: Vec<Caller>,
}

/// The connections of one caller to one process.
pub struct Link {
    address: String,
    password: Option<&'static str>,
    pooled: Client<Connector, Full<VecDeque<u8>>>,
    /// A process may close a connection whose request it rejected before reading the body.
    fresh: Client<Connector, Full<VecDeque<u8>>>,
    grpc: Client<Connector, Full<VecDeque<u8>>>,
}

/// Runs a command with the certificate in the directory `identity`, and returns its output.
pub async fn run(cluster: &Cluster, identity: &str, arguments: &[&str]) -> String {
    let mut command = tokio::process::Command::new(binary());
    command
        .args(arguments)
        .env("CAPROCK_MASTERS", cluster.addresses())
        .env("CAPROCK_IDENTITY", cluster.dir.path().join(identity));
    eventually(&arguments.join(" "), async || {
        let output = command.output().await?;
        let error = String::from_utf8_lossy(&output.stderr).into_owned();
        ensure!(output.status.success(), error);
        Ok(String::from_utf8(output.stdout)?)
    })
    .await
}

/// Returns the flags with which a process joins a cluster that requires TLS.
pub async fn join_flags(cluster: &Cluster, security: Security, role: &str) -> Result<Vec<String>> {
    if !security.requires_tls {
        return Ok(Vec::new());
    }
    let token = run(
        cluster,
        "master-1/tls",
        &["token", "create", "--role", role],
    )
    .await;
    let path = cluster.dir.path().join(format!("{role}.token"));
    std::fs::write(&path, token)?;
    let file = format!("--join-token-file={}", path.display());
    Ok(vec!["--tls=require".to_owned(), file])
}

/// Waits for the certificate in a directory of the cluster.
pub async fn material(cluster: &Cluster, name: &str) -> Material {
    let directory = CertificateDir::new(cluster.dir.path().join(name));
    let own = eventually(name, async || directory.load()?.context("no certificate"));
    own.await.material()
}

pub fn borrowed(flags: &[String]) -> Vec<&str> {
    flags.iter().map(String::as_str).collect()
}

impl World {
    pub async fn start(security: Security) -> Result<Self> {
        let passwords = json!(PEOPLE.map(|(name, ..)| json!({"principal": name, "secret": "pw"})));
        let acls = json!({"role_bindings": [
            {"role": "viewer", "principals": ["viewer"]},
            {"role": "submitter", "principals": ["owner"], "users": [samples::OWNER]},
            {"role": "submitter", "principals": ["other"]},
            {"role": "admin", "principals": ["admin", "operator"]},
        ]});
        let flags_without = |foreign: &str| {
            let flags = security.flags.iter().filter(|flag| **flag != foreign);
            let flags = flags.filter(|_| !security.requires_tls);
            let acls = security.has_roles.then(|| format!("--acls={acls}"));
            let flags = flags.map(ToString::to_string).chain(acls);
            flags.collect::<Vec<_>>()
        };
        let mut flags = flags_without(EXECUTORS);
        flags.push(format!("--credentials={passwords}"));
        flags.extend(security.requires_tls.then(|| "--tls=require".to_owned()));
        let mut cluster = Cluster::start_masters(test_dir()?, &free_ports(1)?, &borrowed(&flags))?;

        let key = cluster.dir.path().join("key");
        std::fs::write(&key, "key of executor tokens")?;
        let mut flags = flags_without(FRAMEWORKS);
        flags.push(format!("--http-credentials={passwords}"));
        flags.push(format!("--jwt-secret-key={}", key.display()));
        flags.extend(join_flags(&cluster, security, "agent").await?);
        cluster.start_agent(&borrowed(&flags))?;
        let flags = join_flags(&cluster, security, "gateway").await?;
        let world = Self {
            gateway: cluster.start_gateway(&borrowed(&flags)).await?,
            callers: callers(&cluster, security).await,
            cluster,
        };
        world.prepare().await?;
        Ok(world)
    }

    /// Waits for all processes, and creates the objects that the samples name.
    async fn prepare(&self) -> Result<()> {
        let admin = self.callers.iter().find(|caller| caller.name == "admin");
        let link = self.link(admin.context("an admin")?, Role::Gateway)?;
        let wait_for = async |method, path: &str, body: String, expected: &str| {
            let sample = Sample {
                method,
                headers: Vec::new(),
                body: body.into(),
                ..samples::grpc(path)
            };
            eventually(path, async || {
                let text = link.text(&sample).await?;
                ensure!(text.contains(expected), text);
                Ok(())
            })
            .await;
        };
        // The test cancels the first job. The second one keeps the framework subscribed.
        let jobs = json!([samples::job(), samples::job()]).to_string();
        wait_for(http::Method::POST, "/jobs", jobs, "ids").await;
        for (path, expected) in [
            ("/frameworks", samples::FRAMEWORK),
            ("/slaves", r#""active":true"#),
        ] {
            wait_for(http::Method::GET, path, String::new(), expected).await;
        }
        let sandbox = self.work_dir().join(samples::SANDBOX);
        Ok(std::fs::create_dir_all(sandbox)?)
    }

    pub fn work_dir(&self) -> PathBuf {
        self.cluster.dir.path().join("agent-1")
    }

    pub fn link(&self, caller: &Caller, to: Role) -> Result<Link> {
        let address = match to {
            Role::Agent => self.cluster.agents[0].address(),
            Role::Gateway => self.gateway.address(),
            Role::Master | Role::Operator => self.cluster.addresses(),
        };
        Link::new(address, to, caller.material.as_ref(), caller.password)
    }
}

async fn callers(cluster: &Cluster, security: Security) -> Vec<Caller> {
    let trust = match security.requires_tls {
        true => Some(Material {
            own: None,
            ..material(cluster, "master-1/tls").await
        }),
        false => None,
    };
    let without_certificate = |name, password| Caller {
        name,
        password,
        material: trust.clone(),
        ..Caller::default()
    };
    let mut callers = vec![
        without_certificate("anonymous", None),
        without_certificate("wrong password", Some(WRONG_PASSWORD)),
    ];
    let people = PEOPLE.into_iter();
    let people = people.filter(|(name, ..)| security.has_roles || *name == "admin");
    callers.extend(people.map(|(name, role, password)| Caller {
        has_principal: true,
        role,
        ..without_certificate(name, Some(password))
    }));
    if !security.requires_tls {
        return callers;
    }
    let data_dir = format!("--data-dir={}/master-1", cluster.dir.path().display());
    for name in ["operator", "intern"] {
        run(cluster, name, &["login", &data_dir, "--name", name]).await;
    }
    for (directory, certificate) in [
        ("operator", Role::Operator),
        ("intern", Role::Operator),
        ("master-1/tls", Role::Master),
        ("agent-1/tls", Role::Agent),
        ("gateway/tls", Role::Gateway),
    ] {
        callers.push(Caller {
            name: directory,
            has_principal: matches!(certificate, Role::Operator | Role::Master),
            role: (directory == "operator").then_some("admin"),
            certificate: Some(certificate),
            password: None,
            material: Some(material(cluster, directory).await),
        });
    }
    callers
}

impl Link {
    /// Connects over TLS if there is material, and otherwise in plaintext.
    pub fn new(
        address: String,
        to: Role,
        material: Option<&Material>,
        password: Option<&'static str>,
    ) -> Result<Self> {
        let tls = Tls::new(material.map_or(Mode::Off, |_| Mode::Require))?;
        if let Some(material) = material {
            tls.replace(material.clone())?;
        }
        let connector = tls.link(to).with_timeout(Duration::from_secs(30));
        let builder = || Client::builder(TokioExecutor::new());
        Ok(Self {
            address,
            password,
            pooled: builder().build(connector.clone()),
            fresh: builder().pool_max_idle_per_host(0).build(connector.clone()),
            grpc: builder().http2_only(true).build(connector),
        })
    }

    fn request(&self, sample: &Sample) -> Result<hyper_util::client::legacy::ResponseFuture> {
        let uri = format!("http://{}{}", self.address, sample.path);
        let mut request = http::Request::builder().method(&sample.method).uri(uri);
        let password = self.password.map(|password| ("authorization", password));
        for (name, value) in sample.headers.iter().copied().chain(password) {
            request = request.header(name, value);
        }
        let request = request.body(Full::new(sample.body.clone().into()))?;
        let grpc = ("content-type", "application/grpc");
        Ok(match sample.headers.contains(&grpc) {
            true => self.grpc.request(request),
            false if sample.body.is_empty() => self.pooled.request(request),
            false => self.fresh.request(request),
        })
    }

    async fn text(&self, sample: &Sample) -> Result<String> {
        let body = self.request(sample)?.await?.into_body().collect().await?;
        Ok(String::from_utf8(body.to_bytes().to_vec())?)
    }

    /// Sends a request. Returns its outcome, and the HTTP status.
    pub async fn send(&self, sample: &Sample) -> Result<(Outcome, u16)> {
        let response = tokio::time::timeout(WAIT_TIMEOUT, self.request(sample)?).await??;
        let grpc = response.headers().get("grpc-status");
        let status = response.status().as_u16();
        let outcome = match (status, grpc.map(http::HeaderValue::as_bytes)) {
            (401, _) | (_, Some(b"16")) => Outcome::Unauthenticated,
            (403, _) | (_, Some(b"7")) => Outcome::Denied,
            (405 | 501, _) | (_, Some(b"12")) => Outcome::Undeclared,
            _ => Outcome::Allowed,
        };
        Ok((outcome, status))
    }
}
