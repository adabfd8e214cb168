//! The environment of a container. The agent's own is not inherited, and later variables override
//! earlier ones (Mesos: src/slave/slave.cpp `executorEnvironment`,
//! src/slave/containerizer/mesos/containerizer.cpp).

use std::path::Path;

use caprock_agent_core::LaunchSpec;
use caprock_auth::token::Key;
use caprock_model::{DurationMs, format_duration};
use caprock_proto::mesos::v1::environment::variable;
use caprock_proto::mesos::v1::{CommandInfo, Environment};

use crate::auth::ExecutorClaims;

/// The default `PATH` (stout: `os::host_default_path`).
pub const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The settings that apply to all containers.
#[derive(Debug, Clone)]
pub struct Settings {
    /// `--executor_environment_variables`, in order.
    pub extra: Vec<(String, String)>,
    /// `LIBPROCESS_IP` of the agent itself.
    pub libprocess_ip: Option<String>,
    /// host:port of the agent as executors reach it.
    pub endpoint: String,
    pub http_command_executor: bool,
    pub executor_shutdown_grace_period: DurationMs,
    pub recovery_timeout: DurationMs,
    pub executor_reregistration_timeout: DurationMs,
    /// Signs the tokens of executors and tasks.
    pub signing_key: Key,
}

impl Settings {
    /// Returns the agent's IP address, without the brackets of IPv6.
    pub fn address(&self) -> &str {
        let host = self.endpoint.rsplit_once(':').map_or("", |(host, _)| host);
        host.trim_matches(['[', ']'])
    }
}

/// A list of variables in which a later one replaces an earlier one of the same name.
#[derive(Debug, Default)]
struct Variables(Vec<(String, String)>);

impl Variables {
    fn set(&mut self, name: &str, value: impl Into<String>) {
        self.0.retain(|(known, _)| known != name);
        self.0.push((name.to_string(), value.into()));
    }
}

/// Returns the environment of an executor, of a command task, or of a task of a pod.
pub fn environment(
    settings: &Settings,
    spec: &LaunchSpec,
    sandbox: &Path,
) -> Vec<(String, String)> {
    let mut variables = Variables::default();
    let sandbox = sandbox.to_string_lossy();
    if spec.parent.is_some() {
        // A pod's tasks are not executors, so they get no information about the agent (Mesos:
        // src/launcher/default_executor.cpp).
        let host = settings
            .endpoint
            .rsplit_once(':')
            .map_or("", |(host, _)| host);
        variables.set("MESOS_CONTAINER_IP", host);
    } else {
        executor_variables(&mut variables, settings, spec, &sandbox);
    }
    if spec.parent.is_some() || spec.is_command_task {
        variables.set(
            "MESOS_ALLOCATION_ROLE",
            spec.allocation_role.as_deref().unwrap_or("*"),
        );
    }
    variables.set("MESOS_SANDBOX", sandbox);
    for (name, value) in values_of(&spec.command) {
        variables.set(&name, value);
    }
    variables.0
}

/// Returns the environment of a container from the operator API: its sandbox and its command's
/// variables.
pub fn of_nested(command: &CommandInfo, sandbox: &Path) -> Vec<(String, String)> {
    let mut variables = Variables::default();
    variables.set("MESOS_SANDBOX", sandbox.to_string_lossy());
    for (name, value) in values_of(command) {
        variables.set(&name, value);
    }
    variables.0
}

/// Returns the variable with the unique name that Mesos gives to a container of the type `DOCKER`.
pub fn container_name(id: &str) -> (String, String) {
    ("MESOS_CONTAINER_NAME".into(), format!("mesos-{id}"))
}

/// Adds the default `PATH`. Containers with an image use the image's instead.
pub fn complete(mut variables: Vec<(String, String)>) -> Vec<(String, String)> {
    if !variables.iter().any(|(name, _)| name == "PATH") {
        variables.push(("PATH".into(), DEFAULT_PATH.into()));
    }
    variables
}

/// Returns the variables that a job's task with these CPUs gets, unless its job or its image sets
/// them.
pub fn job_defaults(cpus: f64) -> Vec<(String, String)> {
    // Python would otherwise lose the end of its output when it is killed.
    let mut defaults = vec![("PYTHONUNBUFFERED".to_owned(), "1".to_owned())];
    // OpenMP and BLAS would start a thread for each core of the machine. A request for less than
    // one CPU, like the default, says nothing about the threads that a program needs.
    if cpus >= 1.0 {
        defaults.push(("OMP_NUM_THREADS".to_owned(), cpus.ceil().to_string()));
    }
    defaults
}

/// Adds the defaults whose names are not set, not even to an empty value.
pub fn add_missing(variables: &mut Vec<(String, String)>, defaults: &[(String, String)]) {
    for default in defaults {
        if variables.iter().all(|(name, _)| *name != default.0) {
            variables.push(default.clone());
        }
    }
}

/// Returns the variables of a command.
pub fn values_of(command: &CommandInfo) -> impl Iterator<Item = (String, String)> {
    command.environment.iter().flat_map(plain_values)
}

fn executor_variables(
    variables: &mut Variables,
    settings: &Settings,
    spec: &LaunchSpec,
    sandbox: &str,
) {
    if let Some(ip) = &settings.libprocess_ip {
        variables.set("LIBPROCESS_IP", ip);
    }
    for (name, value) in &settings.extra {
        variables.set(name, value);
    }
    let flag = |on: bool| if on { "1" } else { "0" };
    variables.set("LIBPROCESS_PORT", "0");
    variables.set("MESOS_FRAMEWORK_ID", &spec.framework_id);
    variables.set("MESOS_EXECUTOR_ID", &spec.executor_id);
    variables.set("MESOS_DIRECTORY", sandbox);
    variables.set("MESOS_SLAVE_ID", &spec.agent_id);
    variables.set("MESOS_SLAVE_PID", format!("slave(1)@{}", settings.endpoint));
    variables.set("MESOS_AGENT_ENDPOINT", &settings.endpoint);
    variables.set("MESOS_CHECKPOINT", flag(spec.checkpoint));
    variables.set(
        "MESOS_HTTP_COMMAND_EXECUTOR",
        flag(settings.http_command_executor),
    );
    if !spec.is_command_task {
        let claims = ExecutorClaims {
            framework: spec.framework_id.clone(),
            executor: spec.executor_id.clone(),
            container: spec.container.to_string(),
        };
        let token = claims.token(&settings.signing_key);
        variables.set("MESOS_EXECUTOR_AUTHENTICATION_TOKEN", token);
    }
    let usual = settings.executor_shutdown_grace_period;
    let grace = format_duration(spec.shutdown_grace.unwrap_or(usual));
    variables.set("MESOS_EXECUTOR_SHUTDOWN_GRACE_PERIOD", grace);
    if spec.checkpoint {
        variables.set(
            "MESOS_RECOVERY_TIMEOUT",
            format_duration(settings.recovery_timeout),
        );
        let backoff = format_duration(settings.executor_reregistration_timeout);
        variables.set("MESOS_SUBSCRIPTION_BACKOFF_MAX", backoff);
    }
}

/// Returns the variables that have a value. References to secrets must have been resolved before.
fn plain_values(given: &Environment) -> impl Iterator<Item = (String, String)> {
    given.variables.iter().filter_map(|variable| {
        let value = match variable.r#type() {
            variable::Type::Secret => {
                let data = &variable.secret.as_ref()?.value.as_ref()?.data;
                String::from_utf8_lossy(data).into_owned()
            }
            variable::Type::Value | variable::Type::Unknown => variable.value.clone()?,
        };
        Some((variable.name.clone(), value))
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use caprock_proto::mesos::v1::environment::Variable;

    use super::*;
    use crate::container::test_support::launch_spec;

    fn settings() -> Settings {
        Settings {
            extra: vec![
                ("EXTRA".into(), "1".into()),
                ("MESOS_SLAVE_ID".into(), "lie".into()),
            ],
            libprocess_ip: None,
            endpoint: "10.0.0.21:5051".into(),
            http_command_executor: false,
            executor_shutdown_grace_period: DurationMs(5_000),
            recovery_timeout: DurationMs(900_000),
            executor_reregistration_timeout: DurationMs(2_000),
            signing_key: Key::new(b"secret"),
        }
    }

    fn of(spec: &LaunchSpec) -> BTreeMap<String, String> {
        let list = complete(environment(&settings(), spec, Path::new("/w/run")));
        let map: BTreeMap<_, _> = list.iter().cloned().collect();
        assert_eq!(map.len(), list.len(), "each name once");
        map
    }

    /// Checks the token of an executor, and returns its other variables.
    fn without_token(spec: &LaunchSpec) -> BTreeMap<String, String> {
        let mut variables = of(spec);
        let token = variables.remove("MESOS_EXECUTOR_AUTHENTICATION_TOKEN");
        let claims = settings().signing_key.verify(&token.unwrap()).unwrap();
        assert_eq!(Vec::from_iter(claims.values()), ["c1", "e1", "F0"]);
        variables
    }

    fn expect(environment: &BTreeMap<String, String>, rows: &[(&str, &str)]) {
        for (name, value) in rows {
            assert_eq!(
                environment.get(*name).map(String::as_str),
                Some(*value),
                "{name}"
            );
        }
        assert_eq!(environment.len(), rows.len(), "{environment:?}");
    }

    const COMMON: [(&str, &str); 12] = [
        ("EXTRA", "1"),
        ("LIBPROCESS_PORT", "0"),
        ("MESOS_FRAMEWORK_ID", "F0"),
        ("MESOS_EXECUTOR_ID", "e1"),
        ("MESOS_DIRECTORY", "/w/run"),
        ("MESOS_SLAVE_ID", "S0"),
        ("MESOS_SLAVE_PID", "slave(1)@10.0.0.21:5051"),
        ("MESOS_AGENT_ENDPOINT", "10.0.0.21:5051"),
        ("MESOS_HTTP_COMMAND_EXECUTOR", "0"),
        ("MESOS_EXECUTOR_SHUTDOWN_GRACE_PERIOD", "5secs"),
        ("MESOS_SANDBOX", "/w/run"),
        ("PATH", DEFAULT_PATH),
    ];

    #[test]
    fn executor_without_checkpointing_gets_the_mesos_variables() {
        let mut rows = COMMON.to_vec();
        rows.push(("MESOS_CHECKPOINT", "0"));
        expect(&without_token(&launch_spec("c1")), &rows);
    }

    #[test]
    fn checkpointing_executor_gets_recovery_variables() {
        let mut spec = launch_spec("c1");
        spec.checkpoint = true;
        let mut rows = COMMON.to_vec();
        rows.push(("MESOS_CHECKPOINT", "1"));
        rows.push(("MESOS_RECOVERY_TIMEOUT", "15mins"));
        rows.push(("MESOS_SUBSCRIPTION_BACKOFF_MAX", "2secs"));
        expect(&without_token(&spec), &rows);
    }

    #[test]
    fn command_task_gets_its_role_variable() {
        let mut spec = launch_spec("c1");
        spec.is_command_task = true;
        spec.allocation_role = Some("eng".into());
        let mut rows = COMMON.to_vec();
        rows.push(("MESOS_CHECKPOINT", "0"));
        rows.push(("MESOS_ALLOCATION_ROLE", "eng"));
        expect(&of(&spec), &rows);
    }

    #[test]
    fn executor_gets_its_own_grace_period_variable() {
        let mut spec = launch_spec("c1");
        spec.shutdown_grace = Some(DurationMs(90_000));
        assert_eq!(of(&spec)["MESOS_EXECUTOR_SHUTDOWN_GRACE_PERIOD"], "90secs");
    }

    #[test]
    fn pod_task_gets_no_executor_variables() {
        let mut spec = launch_spec("c1");
        spec.parent = Some("pod".into());
        expect(
            &of(&spec),
            &[
                ("MESOS_CONTAINER_IP", "10.0.0.21"),
                ("MESOS_ALLOCATION_ROLE", "*"),
                ("MESOS_SANDBOX", "/w/run"),
                ("PATH", DEFAULT_PATH),
            ],
        );
    }

    #[test]
    fn job_gets_a_thread_for_each_cpu_if_it_asks_for_at_least_one() {
        for (cpus, threads) in [(0.9, None), (1.0, Some("1")), (2.1, Some("3"))] {
            let defaults = BTreeMap::from_iter(job_defaults(cpus));
            assert_eq!(defaults.get("OMP_NUM_THREADS").map(String::as_str), threads);
        }
    }

    #[test]
    fn command_variables_override_all_others() {
        let mut spec = launch_spec("c1");
        let variable = |name: &str, value: &str| Variable {
            name: name.into(),
            value: Some(value.into()),
            ..Variable::default()
        };
        spec.command.environment = Some(Environment {
            variables: vec![
                variable("PATH", "/opt/bin"),
                variable("MESOS_SANDBOX", "mine"),
                variable("A", "1"),
                variable("A", "2"),
            ],
        });
        let environment = of(&spec);
        assert_eq!(environment["PATH"], "/opt/bin");
        assert_eq!(environment["MESOS_SANDBOX"], "mine");
        assert_eq!(environment["A"], "2");
    }
}
