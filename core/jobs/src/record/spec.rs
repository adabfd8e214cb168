//! The stored form of a job specification. Every value has exactly one spelling here.

use std::collections::BTreeMap;
use std::sync::Arc;

use caprock_model::{DurationMs, Invalid};
use serde::{Deserialize, Serialize};

use super::routes::RouteRecord;
use super::slurm::SlurmRecord;
use super::{Stored, is_default};
use crate::ids::JobId;
use crate::spec::{
    Contents, Fetch, File, FileMode, Health, Identity, IndexSet, Megabytes, NamedPorts, Omitted,
    Pool, Service, Sidecar, Sources, Span, Spec, Variable, Volume,
};

/// A duration, stored as `90secs` or `1500ms`.
#[derive(Debug, Serialize, Deserialize, Clone, Copy, PartialEq)]
#[serde(try_from = "String", into = "String")]
struct Duration(i64);

impl From<Duration> for String {
    fn from(Duration(ms): Duration) -> Self {
        match ms % 1000 {
            0 => format!("{}secs", ms / 1000),
            _ => format!("{ms}ms"),
        }
    }
}

impl TryFrom<String> for Duration {
    type Error = Invalid;

    fn try_from(text: String) -> Result<Self, Invalid> {
        let number = |unit: &str| text.strip_suffix(unit)?.parse::<i64>().ok();
        let seconds = number("secs").map(|seconds| seconds.saturating_mul(1000));
        let ms = seconds.or_else(|| number("ms"));
        ms.map(Self)
            .ok_or(Invalid(format!("invalid duration '{text}'")))
    }
}

fn store(span: Span) -> Duration {
    Duration(span.0.0)
}

fn load(duration: Duration) -> Span {
    Span(DurationMs(duration.0))
}

#[derive(Debug, Serialize, Deserialize)]
pub struct SpecRecord {
    name: String,
    command: String,
    #[serde(default, skip_serializing_if = "is_default")]
    image: Option<String>,
    user: String,
    cpus: f64,
    mem: f64,
    #[serde(default, skip_serializing_if = "is_default")]
    disk: f64,
    #[serde(default, skip_serializing_if = "is_default")]
    gpus: u32,
    #[serde(default, skip_serializing_if = "is_default")]
    ports: u32,
    count: u32,
    #[serde(default, skip_serializing_if = "is_default")]
    env: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "is_default")]
    fetch: Vec<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    labels: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "is_default")]
    priority: i32,
    #[serde(default, skip_serializing_if = "is_default")]
    retries: u32,
    #[serde(default, skip_serializing_if = "is_default")]
    backoff: Option<Duration>,
    #[serde(default, skip_serializing_if = "is_default")]
    time_limit: Option<Duration>,
    #[serde(default, skip_serializing_if = "is_default")]
    duration: Option<Duration>,
    #[serde(default, skip_serializing_if = "is_default")]
    lost_after: Option<Duration>,
    #[serde(default, skip_serializing_if = "is_default")]
    after: Vec<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    schedule: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    time_zone: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    overlap: Option<bool>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    service: Option<ServiceRecord>,
    // The following fields were added in schema 2.
    #[serde(default, skip_serializing_if = "is_default")]
    args: Vec<String>,
    /// The indexes of the entries in `fetch` that are executable.
    #[serde(default, skip_serializing_if = "is_default")]
    fetch_executable: Vec<usize>,
    /// The named ports. The number 0 stands for any port.
    #[serde(default, skip_serializing_if = "is_default")]
    named_ports: BTreeMap<String, u16>,
    #[serde(default, skip_serializing_if = "is_default")]
    stop_grace: Option<Duration>,
    #[serde(default, skip_serializing_if = "is_default")]
    max_running: u32,
    #[serde(default, skip_serializing_if = "is_default")]
    constraints: Vec<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    spread: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    one_per_agent: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    every_agent: bool,
    /// The checksums, by index in `fetch`.
    #[serde(default, skip_serializing_if = "is_default")]
    fetch_sha256: BTreeMap<usize, String>,
    #[serde(default, skip_serializing_if = "is_default")]
    role: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    team: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    secrets: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "is_default")]
    image_secret: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    text_files: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "is_default")]
    secret_files: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "is_default")]
    volumes: Vec<VolumeRecord>,
    #[serde(default, skip_serializing_if = "is_default")]
    network: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    container_ports: BTreeMap<String, u16>,
    #[serde(default, skip_serializing_if = "is_default")]
    stop_signal: Option<String>,
    // The following fields were added in log revision 6.
    #[serde(default, skip_serializing_if = "is_default")]
    force_pull: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    image_user: bool,
    /// Whether the tasks use only reserved or only unreserved resources.
    #[serde(default, skip_serializing_if = "is_default")]
    reserved: Option<bool>,
    #[serde(default, skip_serializing_if = "is_default")]
    port_variables: Texts,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    sidecars: Vec<SidecarRecord>,
    #[serde(default, skip_serializing_if = "is_default")]
    gang: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    preemptible: bool,
    // The following fields were added in log revision 7.
    /// The destinations, by index in `fetch`.
    #[serde(default, skip_serializing_if = "is_default")]
    fetch_destination: BTreeMap<usize, String>,
    /// The names in `named_ports`. Without them, the order is alphabetical.
    #[serde(default, skip_serializing_if = "is_default")]
    port_order: Vec<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    template_env: Texts,
    #[serde(default, skip_serializing_if = "is_default")]
    template_files: Texts,
    #[serde(default, skip_serializing_if = "is_default")]
    work_dir: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    output: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    ends_with_rank_0: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    identity: Option<IdentityRecord>,
    // The following fields were added in log revision 8.
    #[serde(default, skip_serializing_if = "is_default")]
    array: Option<IndexSet>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    slurm: Option<SlurmRecord>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    warn_before: Option<Duration>,
    #[serde(default, skip_serializing_if = "is_default")]
    warn_signal: Option<String>,
    /// Added in log revision 11.
    #[serde(default, skip_serializing_if = "is_default")]
    stop_main_only: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    file_modes: Modes,
    /// The indexes of the entries in `args` that are templates.
    #[serde(default, skip_serializing_if = "is_default")]
    template_args: Vec<usize>,
    // The following fields were added in log revision 12.
    #[serde(default, skip_serializing_if = "is_default")]
    workspace: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    results: Vec<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    inputs: Vec<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    values: Arc<[String]>,
    #[serde(default, skip_serializing_if = "is_default")]
    max_failures: u32,
    /// The owner of the trees, and the ID of each job in `inputs`.
    #[serde(default, skip_serializing_if = "is_default")]
    sources: Option<(String, Vec<JobId>)>,
    // The following fields were added in log revision 13.
    #[serde(default, skip_serializing_if = "is_default")]
    commit: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    dirty: bool,
}

#[derive(Debug, Serialize, Deserialize, PartialEq)]
struct IdentityRecord {
    audiences: Texts,
    ttl: Option<Duration>,
    all_teams: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    algorithm: Option<crate::spec::identity::Algorithm>,
}

impl From<Identity> for IdentityRecord {
    fn from(identity: Identity) -> Self {
        Self {
            audiences: identity.audiences,
            ttl: identity.ttl.map(store),
            all_teams: identity.all_teams,
            algorithm: identity.algorithm,
        }
    }
}

impl From<IdentityRecord> for Identity {
    fn from(record: IdentityRecord) -> Self {
        Self {
            audiences: record.audiences,
            ttl: record.ttl.map(load),
            all_teams: record.all_teams,
            algorithm: record.algorithm,
        }
    }
}

type Texts = BTreeMap<String, String>;
type Modes = BTreeMap<String, u16>;

#[derive(Debug, Serialize, Deserialize)]
struct SidecarRecord {
    name: String,
    command: String,
    image: Option<String>,
    args: Vec<String>,
    cpus: f64,
    mem: f64,
    env: Texts,
    secrets: Texts,
    text_files: Texts,
    secret_files: Texts,
    health: Option<HealthRecord>,
    init: bool,
    // The following fields were added in log revision 7.
    #[serde(default, skip_serializing_if = "is_default")]
    template_env: Texts,
    #[serde(default, skip_serializing_if = "is_default")]
    template_files: Texts,
    // The following fields were added in log revision 8.
    #[serde(default, skip_serializing_if = "is_default")]
    file_modes: Modes,
    #[serde(default, skip_serializing_if = "is_default")]
    template_args: Vec<usize>,
}

#[derive(Debug, Serialize, Deserialize, PartialEq)]
struct VolumeRecord {
    path: String,
    #[serde(default, skip_serializing_if = "is_default")]
    name: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    size: Option<f64>,
    #[serde(default, skip_serializing_if = "is_default")]
    host_path: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    read_only: bool,
}

#[derive(Debug, Serialize, Deserialize)]
struct ServiceRecord {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    health: Option<HealthRecord>,
    parallel: u32,
    #[serde(default, skip_serializing_if = "is_default")]
    stop_first: bool,
    // The following fields were added in schema 2.
    #[serde(default, skip_serializing_if = "is_default")]
    min_healthy_time: Option<Duration>,
    #[serde(default, skip_serializing_if = "is_default")]
    progress_deadline: Option<Duration>,
    #[serde(default, skip_serializing_if = "is_default")]
    stop_delay: Option<Duration>,
    #[serde(default, skip_serializing_if = "is_default")]
    canaries: u32,
    // This field was added in log revision 6.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    routes: Vec<RouteRecord>,
    // The following fields were added in log revision 7.
    #[serde(default, skip_serializing_if = "is_default")]
    auto_promote: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    keep_count: bool,
}

#[derive(Debug, Serialize, Deserialize)]
struct HealthRecord {
    #[serde(default, skip_serializing_if = "is_default")]
    http: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    tcp: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    command: Option<String>,
    interval: Duration,
    timeout: Duration,
    /// A submission fills it in, so every record has it.
    grace: Option<Duration>,
    failures: u32,
    // This field was added in schema 2.
    #[serde(default, skip_serializing_if = "is_default")]
    port: Option<String>,
    // The following fields were added in log revision 7.
    #[serde(default, skip_serializing_if = "is_default")]
    never_restarts: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    tls: bool,
}

impl Stored for Arc<Spec> {
    type Record = SpecRecord;

    fn to_record(&self) -> SpecRecord {
        let spec = Spec::clone(self);
        let executable = (0..spec.fetch.len()).filter(|at| spec.fetch[*at].executable);
        let fetch_executable = executable.collect();
        let checksums = spec.fetch.iter().enumerate();
        let checksums = checksums.filter_map(|(at, fetch)| Some((at, fetch.sha256.clone()?)));
        let fetch_sha256 = checksums.collect();
        let places = spec.fetch.iter().enumerate();
        let places = places.filter_map(|(at, fetch)| Some((at, fetch.destination.clone()?)));
        let fetch_destination = places.collect();
        let ([text_files, secret_files, template_files], file_modes) = store_files(spec.files);
        let (args, template_args) = store_args(&spec.args);
        let [env, template_env] = store_env(spec.env);
        let ports = spec.named_ports.iter();
        let ports = ports.map(|(name, port)| (name.clone(), port.fixed().unwrap_or(0)));
        SpecRecord {
            name: spec.name,
            command: spec.command,
            image: spec.image,
            user: spec.user,
            cpus: spec.cpus,
            mem: spec.mem.0,
            disk: spec.disk.0,
            gpus: spec.gpus,
            ports: spec.ports,
            count: spec.count,
            array: spec.array,
            env,
            template_env,
            template_files,
            fetch: spec.fetch.into_iter().map(|fetch| fetch.uri).collect(),
            labels: spec.labels,
            priority: spec.priority,
            retries: spec.retries,
            backoff: spec.backoff.map(store),
            time_limit: spec.time_limit.map(store),
            duration: spec.duration.map(store),
            lost_after: spec.lost_after.map(store),
            after: spec.after,
            schedule: spec.schedule,
            time_zone: spec.time_zone,
            overlap: spec.overlap,
            service: spec.service.map(store_service),
            args,
            template_args,
            file_modes,
            fetch_executable,
            named_ports: ports.collect(),
            port_order: spec.named_ports.order_to_store(),
            stop_grace: spec.stop_grace.map(store),
            max_running: spec.max_running,
            constraints: spec.constraints,
            spread: spec.spread,
            one_per_agent: spec.one_per_agent,
            every_agent: spec.every_agent,
            fetch_sha256,
            fetch_destination,
            role: spec.role,
            team: spec.team,
            secrets: spec.secrets,
            image_secret: spec.image_secret,
            text_files,
            secret_files,
            volumes: spec.volumes.into_iter().map(store_volume).collect(),
            network: spec.network,
            container_ports: spec.container_ports,
            stop_signal: spec.stop_signal,
            gang: spec.gang,
            preemptible: spec.preemptible,
            work_dir: spec.work_dir,
            output: spec.output,
            ends_with_rank_0: spec.ends_with_rank_0,
            identity: spec.identity.map(Into::into),
            slurm: spec.slurm.map(Into::into),
            warn_before: spec.warn_before.map(store),
            warn_signal: spec.warn_signal,
            stop_main_only: spec.stop_main_only,
            workspace: spec.workspace,
            commit: spec.commit,
            dirty: spec.dirty,
            results: spec.results,
            inputs: spec.inputs,
            values: spec.values,
            max_failures: spec.max_failures,
            sources: spec.sources.map(|it| (it.owner, it.inputs)),
            force_pull: spec.force_pull,
            image_user: spec.image_user,
            reserved: spec.resource_pool.map(|pool| pool == Pool::Reserved),
            port_variables: spec.port_variables,
            sidecars: spec.sidecars.into_iter().map(store_sidecar).collect(),
        }
    }

    fn from_record(record: SpecRecord) -> Self {
        let mut fetch: Vec<Fetch> = record.fetch.into_iter().map(Fetch::from).collect();
        for at in record.fetch_executable {
            if let Some(fetch) = fetch.get_mut(at) {
                fetch.executable = true;
            }
        }
        for (at, sha256) in record.fetch_sha256 {
            if let Some(fetch) = fetch.get_mut(at) {
                fetch.sha256 = Some(sha256);
            }
        }
        for (at, destination) in record.fetch_destination {
            if let Some(fetch) = fetch.get_mut(at) {
                fetch.destination = Some(destination);
            }
        }
        let ports = record.named_ports.into_iter();
        let ports = ports.map(|(name, port)| (name, port.into()));
        Arc::new(Spec {
            name: record.name,
            command: record.command,
            image: record.image,
            user: record.user,
            cpus: record.cpus,
            mem: Megabytes(record.mem),
            disk: Megabytes(record.disk),
            gpus: record.gpus,
            ports: record.ports,
            count: record.count,
            count_omitted: Omitted(false),
            array: record.array,
            env: load_env([record.env, record.template_env]),
            fetch,
            labels: record.labels,
            priority: record.priority,
            retries: record.retries,
            backoff: record.backoff.map(load),
            time_limit: record.time_limit.map(load),
            duration: record.duration.map(load),
            lost_after: record.lost_after.map(load),
            after: record.after,
            schedule: record.schedule,
            time_zone: record.time_zone,
            overlap: record.overlap,
            service: record.service.map(load_service),
            args: load_args(record.args, &record.template_args),
            named_ports: NamedPorts::restore(ports, &record.port_order),
            stop_grace: record.stop_grace.map(load),
            max_running: record.max_running,
            constraints: record.constraints,
            spread: record.spread,
            one_per_agent: record.one_per_agent,
            every_agent: record.every_agent,
            role: record.role,
            team: record.team,
            secrets: record.secrets,
            image_secret: record.image_secret,
            files: load_files(
                [
                    record.text_files,
                    record.secret_files,
                    record.template_files,
                ],
                &record.file_modes,
            ),
            volumes: record.volumes.into_iter().map(load_volume).collect(),
            network: record.network,
            container_ports: record.container_ports,
            stop_signal: record.stop_signal,
            gang: record.gang,
            preemptible: record.preemptible,
            work_dir: record.work_dir,
            output: record.output,
            ends_with_rank_0: record.ends_with_rank_0,
            identity: record.identity.map(Into::into),
            slurm: record.slurm.map(Into::into),
            warn_before: record.warn_before.map(load),
            warn_signal: record.warn_signal,
            stop_main_only: record.stop_main_only,
            workspace: record.workspace,
            commit: record.commit,
            dirty: record.dirty,
            results: record.results,
            inputs: record.inputs,
            values: record.values,
            max_failures: record.max_failures,
            sources: (record.sources).map(|(owner, inputs)| Sources { owner, inputs }),
            force_pull: record.force_pull,
            image_user: record.image_user,
            resource_pool: record.reserved.map(|reserved| match reserved {
                true => Pool::Reserved,
                false => Pool::Unreserved,
            }),
            port_variables: record.port_variables,
            sidecars: record.sidecars.into_iter().map(load_sidecar).collect(),
        })
    }
}

fn store_volume(volume: Volume) -> VolumeRecord {
    VolumeRecord {
        path: volume.path,
        name: volume.name,
        size: volume.size.map(|size| size.0),
        host_path: volume.host_path,
        read_only: volume.read_only,
    }
}

fn load_volume(record: VolumeRecord) -> Volume {
    Volume {
        path: record.path,
        name: record.name,
        size: record.size.map(Megabytes),
        host_path: record.host_path,
        read_only: record.read_only,
    }
}

fn store_service(service: Service) -> ServiceRecord {
    ServiceRecord {
        health: service.health.map(store_health),
        parallel: service.parallel,
        stop_first: service.stop_first,
        min_healthy_time: service.min_healthy_time.map(store),
        progress_deadline: service.progress_deadline.map(store),
        stop_delay: service.stop_delay.map(store),
        canaries: service.canaries,
        auto_promote: service.auto_promote,
        keep_count: service.keep_count,
        routes: service.routes.iter().map(Stored::to_record).collect(),
    }
}

fn load_service(record: ServiceRecord) -> Service {
    Service {
        health: record.health.map(load_health),
        parallel: record.parallel,
        stop_first: record.stop_first,
        min_healthy_time: record.min_healthy_time.map(load),
        progress_deadline: record.progress_deadline.map(load),
        stop_delay: record.stop_delay.map(load),
        canaries: record.canaries,
        auto_promote: record.auto_promote,
        keep_count: record.keep_count,
        routes: record.routes.into_iter().map(Stored::from_record).collect(),
    }
}

fn store_health(health: Health) -> HealthRecord {
    HealthRecord {
        http: health.http,
        tls: health.tls,
        tcp: health.tcp,
        command: health.command,
        interval: store(health.interval),
        timeout: store(health.timeout),
        grace: health.grace.map(store),
        never_restarts: !health.restart,
        failures: health.failures,
        port: health.port,
    }
}

fn load_health(health: HealthRecord) -> Health {
    Health {
        http: health.http,
        tls: health.tls,
        tcp: health.tcp,
        command: health.command,
        interval: load(health.interval),
        timeout: load(health.timeout),
        grace: health.grace.map(load),
        restart: !health.never_restarts,
        failures: health.failures,
        port: health.port,
    }
}

fn store_files(files: BTreeMap<String, File>) -> ([Texts; 3], Modes) {
    let [mut texts, mut secrets, mut templates] = <[Texts; 3]>::default();
    let mut modes = Modes::new();
    for (path, file) in files {
        modes.extend(file.mode.map(|mode| (path.clone(), mode.0)));
        match file.contents {
            Contents::Text(text) => texts.insert(path, text),
            Contents::Secret(name) => secrets.insert(path, name),
            Contents::Template(text) => templates.insert(path, text),
        };
    }
    ([texts, secrets, templates], modes)
}

fn load_files([texts, secrets, templates]: [Texts; 3], modes: &Modes) -> BTreeMap<String, File> {
    let files = wrap(texts, Contents::Text).chain(wrap(secrets, Contents::Secret));
    let files = files.chain(wrap(templates, Contents::Template));
    let file = |(path, contents): (String, Contents)| {
        let mode = modes.get(&path).copied().map(FileMode);
        (path, File { contents, mode })
    };
    files.map(file).collect()
}

fn store_args(args: &[Variable]) -> (Vec<String>, Vec<usize>) {
    let templates = (0..args.len()).filter(|at| matches!(args[*at], Variable::Template(_)));
    let texts = args.iter().map(|it| it.text().to_owned());
    (texts.collect(), templates.collect())
}

fn load_args(texts: Vec<String>, templates: &[usize]) -> Vec<Variable> {
    let argument = |(at, text): (usize, String)| match templates.binary_search(&at) {
        Ok(_) => Variable::Template(text),
        Err(_) => Variable::Text(text),
    };
    texts.into_iter().enumerate().map(argument).collect()
}

fn store_env(env: BTreeMap<String, Variable>) -> [Texts; 2] {
    let [mut texts, mut templates] = <[Texts; 2]>::default();
    for (name, value) in env {
        match value {
            Variable::Text(text) => texts.insert(name, text),
            Variable::Template(text) => templates.insert(name, text),
        };
    }
    [texts, templates]
}

fn load_env([texts, templates]: [Texts; 2]) -> BTreeMap<String, Variable> {
    wrap(texts, Variable::Text)
        .chain(wrap(templates, Variable::Template))
        .collect()
}

fn wrap<T>(texts: Texts, kind: fn(String) -> T) -> impl Iterator<Item = (String, T)> {
    texts.into_iter().map(move |(key, text)| (key, kind(text)))
}

fn store_sidecar(sidecar: Sidecar) -> SidecarRecord {
    let ([text_files, secret_files, template_files], file_modes) = store_files(sidecar.files);
    let (args, template_args) = store_args(&sidecar.args);
    let [env, template_env] = store_env(sidecar.env);
    SidecarRecord {
        name: sidecar.name,
        command: sidecar.command,
        image: sidecar.image,
        args,
        template_args,
        file_modes,
        cpus: sidecar.cpus,
        mem: sidecar.mem.0,
        env,
        template_env,
        template_files,
        secrets: sidecar.secrets,
        text_files,
        secret_files,
        health: sidecar.health.map(store_health),
        init: sidecar.init,
    }
}

fn load_sidecar(record: SidecarRecord) -> Sidecar {
    Sidecar {
        name: record.name,
        command: record.command,
        image: record.image,
        args: load_args(record.args, &record.template_args),
        cpus: record.cpus,
        mem: Megabytes(record.mem),
        env: load_env([record.env, record.template_env]),
        secrets: record.secrets,
        files: load_files(
            [
                record.text_files,
                record.secret_files,
                record.template_files,
            ],
            &record.file_modes,
        ),
        health: record.health.map(load_health),
        init: record.init,
    }
}
