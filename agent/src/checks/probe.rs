//! One probe of a task: a command in its sandbox, an HTTP request or a TCP connection.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::AsFd;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;

use caprock_agent_core::job_check::Style;
use caprock_model::ContainerId;
use caprock_model::secrets::HasSecrets;
use caprock_proto::mesos::v1::network_info::Protocol;
use caprock_proto::mesos::v1::{CheckInfo, CommandInfo, HealthCheck, check_info, health_check};
use futures::FutureExt;
use futures::future::BoxFuture;
use reqwest::redirect::Policy;
use reqwest::{StatusCode, Url};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use tokio::net::{TcpStream, UdpSocket};
use tokio::sync::oneshot;

use super::command;
use crate::container::sandbox::Owner;
use crate::containerizer::{Containerizer, Error};
use crate::secrets;

/// The kind of probe and its target.
#[derive(Debug, Clone, PartialEq)]
pub enum Probe {
    Command(CommandInfo),
    Http { url: String },
    Tcp { address: IpAddr, port: u16 },
}

/// The result of a probe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The command exited with this code.
    Exited(i32),
    /// The server responded with this HTTP status.
    Answered(u16),
    /// Whether the port accepted a connection.
    Connected(bool),
    /// The probe produced no result.
    Failed(String),
}

impl Outcome {
    /// Returns whether a health check has passed.
    pub fn is_healthy(&self) -> bool {
        match self {
            Self::Exited(code) => *code == 0,
            Self::Answered(code) => (200..400).contains(code),
            Self::Connected(succeeded) => *succeeded,
            Self::Failed(_) => false,
        }
    }

    /// Replaces a failure of a job's probe with its cause.
    fn explained(self, style: Style, cause: impl FnOnce() -> String) -> Self {
        match style == Style::Mesos || self.is_healthy() {
            true => self,
            false => Self::Failed(cause()),
        }
    }

    fn of(status: ExitStatus) -> Self {
        match (status.code(), status.signal()) {
            (Some(code), _) => Self::Exited(code),
            // Use the shell's convention for signals.
            (None, Some(signal)) => Self::Exited(128 + signal),
            (None, None) => Self::Failed("unknown exit status".into()),
        }
    }
}

impl Probe {
    /// Returns a check's probe, or `None` if the check does not specify one.
    pub fn of_check(check: &CheckInfo) -> Option<Self> {
        match check.r#type() {
            check_info::Type::Command => {
                Some(Probe::Command(check.command.as_ref()?.command.clone()))
            }
            check_info::Type::Http => {
                let http = check.http.as_ref()?;
                Some(http_probe("http", Protocol::IPv4, http.port, http.path()))
            }
            check_info::Type::Tcp => tcp_probe(Protocol::IPv4, check.tcp.as_ref()?.port),
            check_info::Type::Unknown => None,
        }
    }

    /// Returns the probe of a health check. Its type may be missing: old frameworks set only the
    /// command or the HTTP part.
    pub fn of_health(health: &HealthCheck) -> Option<Self> {
        match health.r#type() {
            health_check::Type::Command => health.command.clone().map(Probe::Command),
            health_check::Type::Http => health.http.as_ref().map(http_health_probe),
            health_check::Type::Tcp => {
                let tcp = health.tcp.as_ref()?;
                tcp_probe(tcp.protocol(), tcp.port)
            }
            health_check::Type::Unknown => match (&health.command, &health.http) {
                (Some(command), _) => Some(Probe::Command(command.clone())),
                (None, Some(http)) => Some(http_health_probe(http)),
                (None, None) => None,
            },
        }
    }

    /// Replaces the references to secrets in a command with their values.
    pub async fn resolve_secrets(
        &mut self,
        containerizer: &Containerizer,
        container: &ContainerId,
    ) -> Result<(), secrets::Error> {
        let Probe::Command(command) = self else {
            return Ok(());
        };
        if command.secret_names().is_empty() {
            return Ok(());
        }
        let settings = containerizer.settings();
        let sandbox = containerizer.spec(container).ok().map(|it| it.directory);
        // If the container has exited, the probe itself fails.
        let Some(owner) = sandbox.and_then(|it| Owner::of_sandbox(&settings.work_dir, &it)) else {
            return Ok(());
        };
        let mut resolved = command.clone();
        settings.secrets.resolve(owner, &mut resolved).await?;
        *command = resolved;
        Ok(())
    }

    /// Returns a future that runs the probe once. An error is the agent's, and says nothing about
    /// the task.
    pub async fn prepare(
        self,
        containerizer: &Containerizer,
        container: &ContainerId,
        style: Style,
    ) -> Result<BoxFuture<'static, Outcome>, Error> {
        let failed = |error: &dyn std::error::Error| Outcome::Failed(error.to_string());
        Ok(match self {
            Probe::Command(info) => {
                let (this, container) = (containerizer.clone(), container.clone());
                let prepare = move || this.prepare_check(&container, &info);
                let check = match tokio::task::spawn_blocking(prepare).await? {
                    Ok(check) => check,
                    Err(error @ Error::Io { .. }) => return Err(error),
                    Err(error) => return Ok(std::future::ready(failed(&error)).boxed()),
                };
                let helpers = containerizer.settings().tools.helpers.clone();
                let keeps_output = style == Style::Job { shows_output: true };
                let run = command::run(check, helpers, keeps_output);
                run.map(move |result| match result {
                    Ok((status, output)) => {
                        Outcome::of(status).explained(style, || describe_exit(status, &output))
                    }
                    Err(error) => failed(&error),
                })
                .boxed()
            }
            Probe::Http { url } => {
                let own = second_address(containerizer, container, style);
                let ask = move || probe_http(url, own, style);
                in_network(containerizer.network_of(container), ask).boxed()
            }
            Probe::Tcp { address, port } => {
                let own = second_address(containerizer, container, style);
                let connect = move || probe_tcp((address, port), own, style);
                in_network(containerizer.network_of(container), connect).boxed()
            }
        })
    }
}

/// Returns the address that a job's probe tries if the loopback address refuses the connection.
/// Loopback comes first, because some programs show their health only to local clients.
fn second_address(
    containerizer: &Containerizer,
    container: &ContainerId,
    style: Style,
) -> Option<String> {
    (style != Style::Mesos).then(|| containerizer.address_of(container))?
}

/// Resolves a task's address, unless it cannot listen there, as with an address behind NAT.
async fn bindable(address: Option<String>) -> Option<IpAddr> {
    let socket = UdpSocket::bind((address?.as_str(), 0)).await.ok()?;
    let address = socket.local_addr().ok()?.ip();
    (address != Ipv4Addr::LOCALHOST).then_some(address)
}

fn is_refusal(error: &(dyn std::error::Error + 'static)) -> bool {
    let causes = std::iter::successors(Some(error), |it| it.source());
    let mut causes = causes.filter_map(|it| it.downcast_ref::<std::io::Error>());
    causes.any(|it| it.kind() == std::io::ErrorKind::ConnectionRefused)
}

async fn probe_http(mut url: String, own: Option<String>, style: Style) -> Outcome {
    let mut answer = ask(&url, style).await;
    if answer.as_ref().is_err_and(|error| is_refusal(error))
        && let Some(address) = bindable(own).await
        && let Ok(mut other) = Url::parse(&url)
        && other.set_ip_host(address).is_ok()
    {
        url = other.into();
        answer = ask(&url, style).await;
    }
    match answer {
        Ok(status) => Outcome::Answered(status.as_u16())
            .explained(style, || format!("GET {url} returned HTTP {status}")),
        Err(error) => {
            let error = anyhow::Error::from(error);
            Outcome::Failed(format!("{error:#}")).explained(style, || {
                format!("GET {url} failed: {}", error.root_cause())
            })
        }
    }
}

async fn probe_tcp((address, port): (IpAddr, u16), own: Option<String>, style: Style) -> Outcome {
    let mut connection = TcpStream::connect((address, port)).await;
    if connection.as_ref().is_err_and(|error| is_refusal(error))
        && let Some(address) = bindable(own).await
    {
        connection = TcpStream::connect((address, port)).await;
    }
    match connection {
        Ok(_) => Outcome::Connected(true),
        Err(error) => Outcome::Connected(false)
            .explained(style, || format!("cannot connect to port {port}: {error}")),
    }
}

fn describe_exit(status: ExitStatus, output: &str) -> String {
    let exit = match (status.code(), status.signal()) {
        (Some(code), _) => format!("the command exited with status {code}"),
        (None, signal) => format!("the command got signal {}", signal.unwrap_or_default()),
    };
    match output {
        "" => exit,
        output => format!("{exit}: {output}"),
    }
}

/// Runs a probe in the container's network namespace, so that it reaches the container's 127.0.0.1.
/// Namespaces are per thread, so the probe gets a new thread, and Tokio's threads stay in the
/// agent's namespace.
async fn in_network<L>(
    namespace: Option<PathBuf>,
    look: impl FnOnce() -> L + Send + 'static,
) -> Outcome
where
    L: Future<Output = Outcome> + Send,
{
    let Some(namespace) = namespace else {
        return look().await;
    };
    let (mut answer, answered) = oneshot::channel();
    let enter_and_look = move || {
        let outcome = enter(&namespace).and_then(|runtime| {
            runtime.block_on(async {
                tokio::select! {
                    outcome = look() => Ok(outcome),
                    // The check was stopped or timed out.
                    () = answer.closed() => Err(std::io::ErrorKind::TimedOut.into()),
                }
            })
        });
        let failed = |error| {
            Outcome::Failed(format!(
                "cannot enter the container's network namespace: {error}"
            ))
        };
        // The receiver is gone if the check was stopped.
        let _ = answer.send(outcome.unwrap_or_else(failed));
    };
    let thread = std::thread::Builder::new().name("check".into());
    match thread.spawn(enter_and_look) {
        Ok(_) => answered
            .await
            .unwrap_or(Outcome::Failed("the check was cancelled".into())),
        Err(error) => Outcome::Failed(error.to_string()),
    }
}

/// Moves this thread into a network namespace and creates a runtime there.
fn enter(namespace: &Path) -> std::io::Result<tokio::runtime::Runtime> {
    let file = std::fs::File::open(namespace)?;
    move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network))?;
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
}

fn http_health_probe(http: &health_check::HttpCheckInfo) -> Probe {
    let scheme = if http.scheme.as_deref() == Some("https") {
        "https"
    } else {
        "http"
    };
    http_probe(scheme, http.protocol(), http.port, http.path())
}

fn http_probe(scheme: &str, protocol: Protocol, port: u32, path: &str) -> Probe {
    let host = match protocol {
        Protocol::IPv6 => "[::1]",
        Protocol::IPv4 => "127.0.0.1",
    };
    let slash = if path.is_empty() || path.starts_with('/') {
        ""
    } else {
        "/"
    };
    Probe::Http {
        url: format!("{scheme}://{host}:{port}{slash}{path}"),
    }
}

fn tcp_probe(protocol: Protocol, port: u32) -> Option<Probe> {
    let address: IpAddr = match protocol {
        Protocol::IPv6 => Ipv6Addr::LOCALHOST.into(),
        Protocol::IPv4 => Ipv4Addr::LOCALHOST.into(),
    };
    Some(Probe::Tcp {
        address,
        port: u16::try_from(port).ok()?,
    })
}

/// Sends the HTTP request without verifying certificates, because a task's certificate does not
/// name this address.
async fn ask(url: &str, style: Style) -> reqwest::Result<StatusCode> {
    // The client uses the process-wide crypto provider. Installing it again has no effect.
    let _ = caprock_tls::provider().install_default();
    let client = reqwest::Client::builder()
        .tls_danger_accept_invalid_certs(true)
        .no_proxy()
        .redirect(match style {
            Style::Mesos => Policy::default(),
            Style::Job { .. } => Policy::none(),
        })
        .build()?;
    Ok(client.get(url).send().await?.status())
}

#[cfg(test)]
mod tests {
    use caprock_proto::mesos::v1::check_info::Http;

    use super::*;

    #[test]
    fn http_checks_build_the_right_url() {
        let check = |path: Option<&str>| {
            Probe::of_check(&CheckInfo {
                r#type: Some(check_info::Type::Http.into()),
                http: Some(Http {
                    port: 8080,
                    path: path.map(str::to_string),
                }),
                ..CheckInfo::default()
            })
        };
        let url = |url: &str| Some(Probe::Http { url: url.into() });
        assert_eq!(check(None), url("http://127.0.0.1:8080"));
        assert_eq!(check(Some("/a?b")), url("http://127.0.0.1:8080/a?b"));
        assert_eq!(check(Some("a")), url("http://127.0.0.1:8080/a"));
        assert_eq!(Probe::of_check(&CheckInfo::default()), None);
    }

    #[tokio::test]
    async fn probes_reach_a_program_that_listens_only_on_its_own_address() {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};

        // Loopback refuses connections to this port, and no other test can take it.
        let reserved = tokio::net::TcpSocket::new_v4().unwrap();
        reserved.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let port = reserved.local_addr().unwrap().port();
        let listener = tokio::net::TcpListener::bind(("127.0.0.77", port));
        let listener = listener.await.unwrap();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                if stream.read(&mut [0; 1024]).await.is_ok_and(|it| it > 0) {
                    let response = b"HTTP/1.1 204 No Content\r\n\r\n";
                    stream.write_all(response).await.unwrap();
                }
            }
        });
        let style = Style::Job { shows_output: true };
        for (own, passes) in [
            (Some("127.0.0.77"), true),
            (Some("127.0.0.78"), false),
            (None, false),
        ] {
            let own = || own.map(str::to_owned);
            let http = probe_http(format!("http://127.0.0.1:{port}/"), own(), style).await;
            let tcp = probe_tcp((Ipv4Addr::LOCALHOST.into(), port), own(), style).await;
            let results = [http.is_healthy(), tcp.is_healthy()];
            assert_eq!(results, [passes; 2], "{http:?} {tcp:?}");
        }
    }

    #[test]
    fn health_check_type_is_inferred() {
        let command = CommandInfo {
            value: Some("true".into()),
            ..CommandInfo::default()
        };
        let old = HealthCheck {
            command: Some(command.clone()),
            ..HealthCheck::default()
        };
        assert_eq!(Probe::of_health(&old), Some(Probe::Command(command)));
        assert_eq!(Probe::of_health(&HealthCheck::default()), None);
    }
}
