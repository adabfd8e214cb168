//! Validation of job specifications. Each problem names its field, so that tools can show the line.

mod arrays;
mod container;
mod deadlines;
mod dns_names;
mod effects;
mod fetch;
mod gangs;
mod identity;
mod paths;
mod placeholders;
mod routes;
mod sidecars;
mod sizes;
mod slurm;
mod templates;
mod trees;
mod unfilled;

use std::collections::BTreeSet;

use caprock_model::DurationMs;
use caprock_model::task::STOP_DELAY_MAX;
use jiff::tz::TimeZone;

use crate::spec::constraint::Constraint;
use crate::spec::cron::{self, Timetable};
use crate::spec::{
    COUNT_MAX, Health, INSTANCES_MAX, Span, Spec, port_position, port_variable, signal_name,
};

pub use paths::check_output_is_kept;

const NAME_MAX: usize = 64;
/// Maximum number of tasks of a gang. Each task's environment lists all of them.
const GANG_MAX: u32 = 500;
const PORTS_MAX: u32 = 100;

/// What is wrong with a field, and what to write instead.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {text}")]
pub struct Problem {
    /// The path of the field, such as `cpus` or `service.health.http`.
    pub field: &'static str,
    pub text: String,
}

fn problem(field: &'static str, text: impl Into<String>) -> Result<(), Problem> {
    let text = text.into();
    Err(Problem { field, text })
}

/// Checks a job as a whole.
///
/// # Errors
/// The first problem.
pub fn check(spec: &Spec) -> Result<(), Problem> {
    check_fields(spec)?;
    trees::check(spec)?;
    gangs::check(spec)?;
    dns_names::check(spec)
}

/// Makes the checks that also apply to a sidecar, as if it were a job.
fn check_fields(spec: &Spec) -> Result<(), Problem> {
    check_name(&spec.name)?;
    if let Some(Err(error)) = spec.team.as_deref().map(caprock_model::team::check_name) {
        return problem("team", error.0);
    }
    let uses_entrypoint = spec.command.is_empty() && spec.image.is_some();
    if !spec.args.is_empty() && !uses_entrypoint {
        let text = "they are passed to the entrypoint of an image: set 'image' and omit 'command'";
        return problem("args", text);
    }
    if spec.command.trim().is_empty() && !uses_entrypoint {
        return problem("command", "it is empty: write a shell command");
    }
    if spec.user.is_empty() {
        return problem("user", "it is missing: name the user that runs the tasks");
    }
    unfilled::check(spec)?;
    check_resources(spec)?;
    check_named_ports(spec)?;
    check_placement(spec)?;
    check_count(spec)?;
    arrays::check(spec)?;
    check_gang(spec)?;
    check_environment(spec)?;
    container::check(spec)?;
    templates::check(spec)?;
    fetch::check(spec)?;
    paths::check(spec)?;
    sidecars::check(spec)?;
    routes::check(spec)?;
    identity::check(spec)?;
    slurm::check(spec)?;
    check_time_limit(spec)?;
    let lengths = [("duration", spec.duration), ("lost_after", spec.lost_after)];
    for (field, length) in lengths {
        if length.is_some_and(|length| length.0 <= DurationMs::ZERO) {
            return problem(field, "it must be positive: omit it to use the default");
        }
    }
    check_schedule(spec)?;
    check_service(spec)?;
    sizes::check(spec)
}

/// Returns what a valid job says without meaning it.
pub fn warnings(spec: &Spec) -> Vec<Problem> {
    let timing = spec.schedule.as_deref().and_then(cron::warning);
    let field = "schedule";
    let timing = Vec::from_iter(timing.map(|text| Problem { field, text }));
    [
        effects::warnings(spec),
        deadlines::warnings(spec),
        placeholders::warnings(spec),
        gangs::warnings(spec),
        timing,
    ]
    .concat()
}

/// Checks the time limit and its warning. The limit may still be missing, because it can come from
/// the job's team.
pub fn check_time_limit(spec: &Spec) -> Result<(), Problem> {
    let (limit, before) = (spec.time_limit, spec.warn_before);
    for (field, length) in [("time_limit", limit), ("warn_before", before)] {
        if length.is_some_and(|length| length.0 <= DurationMs::ZERO) {
            return problem(field, "it must be positive: omit it to use the default");
        }
    }
    if before.is_some() && spec.service.is_some() {
        return problem("warn_before", "it does not apply to services: remove it");
    }
    if let Some((limit, before)) = limit.zip(before).filter(|(limit, before)| before >= limit) {
        let (limit, before) = (limit.0, before.0);
        let text = format!("{before} is not less than the time limit of {limit}: shorten it");
        return problem("warn_before", text);
    }
    match spec.warn_signal.as_deref().map(signal_name) {
        Some(Err(error)) => problem("warn_signal", error.0),
        Some(Ok(_)) if before.is_none() => problem(
            "warn_signal",
            "there is no 'warn_before': add it, or remove this",
        ),
        _ => Ok(()),
    }
}

/// Checks the only field that scaling changes. A stored job may fail checks that were added later.
pub fn check_count(spec: &Spec) -> Result<(), Problem> {
    let (least, most) = match spec.service {
        Some(_) => (0, INSTANCES_MAX),
        None => (1, COUNT_MAX),
    };
    if !(least..=most).contains(&spec.count) {
        let text = format!("{} is not between {least} and {most}", spec.count);
        return problem("count", text);
    }
    Ok(())
}

fn check_name(name: &str) -> Result<(), Problem> {
    let fits = |c: char| c.is_alphanumeric() || matches!(c, '-' | '_');
    if name.is_empty() || name.len() > NAME_MAX || !name.chars().all(fits) {
        let text = format!(
            "invalid name '{name}': use 1 to {NAME_MAX} letters, digits, '-' and '_', such as \
             'nightly-report'"
        );
        return problem("name", text);
    }
    if name.chars().all(|c| c.is_ascii_digit()) {
        return problem(
            "name",
            format!("'{name}' could be mistaken for a job ID: add a letter"),
        );
    }
    Ok(())
}

fn check_resources(spec: &Spec) -> Result<(), Problem> {
    let amounts = [
        ("cpus", spec.cpus, 0.01),
        ("mem", spec.mem.0, 1.0),
        ("disk", spec.disk.0, 0.0),
    ];
    for (field, amount, least) in amounts {
        if !amount.is_finite() || amount < least || amount > 1e12 {
            let unit = if field == "cpus" { "" } else { " MB" };
            return problem(
                field,
                format!("{amount}{unit} is out of range: use {least}{unit} or more, up to 10^12"),
            );
        }
    }
    let ports = spec.port_count();
    if ports > PORTS_MAX.into() {
        return problem("ports", format!("{ports} exceeds the limit of {PORTS_MAX}"));
    }
    Ok(())
}

fn check_named_ports(spec: &Spec) -> Result<(), Problem> {
    let (mut variables, mut numbers) = (BTreeSet::new(), BTreeSet::new());
    for (name, port) in spec.named_ports.iter() {
        let fits = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
        let variable = port_variable(name);
        let text = if name.is_empty() || !name.chars().all(fits) {
            format!("invalid port name '{name}': use letters, digits, '-' and '_'")
        } else if !variables.insert(variable.clone()) {
            format!("two ports would set ${variable}: rename one of them")
        } else if let Some(number) = port.fixed().filter(|number| !numbers.insert(*number)) {
            format!("port {number} has two names: remove one of them")
        } else {
            continue;
        };
        return problem("named_ports", text);
    }
    Ok(())
}

fn check_placement(spec: &Spec) -> Result<(), Problem> {
    for text in &spec.constraints {
        if let Err(error) = Constraint::parse(text) {
            return problem("constraints", error.to_string());
        }
    }
    if spec
        .spread
        .as_ref()
        .is_some_and(|name| name.trim().is_empty())
    {
        return problem(
            "spread",
            "it is empty: name an agent attribute, such as 'rack'",
        );
    }
    if let Some(Err(error)) = spec.role.as_deref().map(caprock_model::role::validate) {
        return problem("role", error.0);
    }
    if spec.every_agent && spec.service.is_none() {
        return problem("every_agent", "it applies to services: add 'service: {}'");
    }
    if spec.every_agent && spec.count != 1 {
        return problem(
            "count",
            "'every_agent' sets the number of instances: remove it",
        );
    }
    if spec.preemptible && spec.service.is_some() {
        return problem("preemptible", "it applies to batch jobs: remove it");
    }
    if spec.max_running > 0 && spec.service.is_some() {
        return problem("max_running", "it applies to batch jobs: use 'count'");
    }
    Ok(())
}

fn check_gang(spec: &Spec) -> Result<(), Problem> {
    if spec.ends_with_rank_0 && !spec.gang {
        return problem("ends_with_rank_0", "it applies to gangs: add 'gang: true'");
    }
    if !spec.gang {
        return Ok(());
    }
    let conflicts = [
        ("service", spec.service.is_some()),
        ("max_running", spec.max_running > 0),
        ("resource_pool", spec.resource_pool.is_some()),
    ];
    if let Some((field, _)) = conflicts.iter().find(|(_, is_set)| *is_set) {
        return problem(
            "gang",
            format!("it cannot be combined with '{field}': remove one of the two"),
        );
    }
    if spec.count > GANG_MAX {
        return problem("count", format!("a gang can have up to {GANG_MAX} tasks"));
    }
    Ok(())
}

fn check_environment(spec: &Spec) -> Result<(), Problem> {
    // A shell drops a variable with a space in its name, such as `export A`.
    let is_wrong = |c: char| c.is_whitespace() || matches!(c, '=' | '\0');
    let bad = |name: &&String| name.is_empty() || name.contains(is_wrong);
    let invalid = |name: &str| format!("invalid variable name '{name}': use no spaces and no '='");
    if let Some(name) = spec.env.keys().find(bad) {
        return problem("env", invalid(name));
    }
    if let Some(name) = spec.secrets.keys().find(bad) {
        return problem("secrets", invalid(name));
    }
    if let Some(name) = spec.secrets.keys().find(|it| spec.env.contains_key(*it)) {
        return problem(
            "secrets",
            format!("'{name}' is also in 'env': remove one of the two"),
        );
    }
    for (name, port) in &spec.port_variables {
        let text = if bad(&name) {
            invalid(name)
        } else if spec.env.contains_key(name) || spec.secrets.contains_key(name) {
            format!("'{name}' is also in 'env' or 'secrets': remove one of the two")
        } else if port_position(spec, port).is_none() {
            format!("there is no port '{port}': write a name in 'named_ports', or PORT0")
        } else {
            continue;
        };
        return problem("port_variables", text);
    }
    match spec
        .env
        .iter()
        .find(|(_, value)| value.text().contains('\0'))
    {
        Some((name, _)) => problem("env", format!("the value of '{name}' contains a NUL byte")),
        None => Ok(()),
    }
}

fn check_schedule(spec: &Spec) -> Result<(), Problem> {
    if spec.overlap.is_some() && spec.service.is_some() {
        let text = "it does not apply to services: remove it, and set 'service.stop_first: true' \
                    to keep instances from overlapping";
        return problem("overlap", text);
    }
    let Some(schedule) = &spec.schedule else {
        if spec.time_zone.is_some() {
            return problem(
                "time_zone",
                "there is no 'schedule': add one, or remove this",
            );
        }
        if spec.overlap == Some(true) {
            return problem("overlap", "there is no 'schedule': add one, or remove this");
        }
        return Ok(());
    };
    if spec.service.is_some() {
        return problem(
            "schedule",
            "a service cannot have a schedule: remove 'service' or 'schedule'",
        );
    }
    if let Some(Err(error)) = spec
        .time_zone
        .as_deref()
        .map(crate::spec::zones::check_name)
    {
        return problem("time_zone", error.to_string());
    }
    if let Err(error) = Timetable::parse(schedule, TimeZone::UTC) {
        return problem("schedule", error.to_string());
    }
    cron::oversized_step(schedule).map_or(Ok(()), |text| problem("schedule", text))
}

fn check_service(spec: &Spec) -> Result<(), Problem> {
    let Some(service) = &spec.service else {
        return Ok(());
    };
    if spec.time_limit.is_some() {
        return problem("time_limit", "it does not apply to services: remove it");
    }
    if spec.retries > 0 {
        let text = "a service is always restarted: remove it";
        return problem("retries", text);
    }
    if service.parallel == 0 {
        return problem("service.parallel", "it must be at least 1");
    }
    if service.canaries > 0 && spec.every_agent {
        return problem(
            "service.canaries",
            "they do not apply with 'every_agent': remove one of the two",
        );
    }
    deadlines::check(spec, service)?;
    if let Some(delay) = service.stop_delay.filter(|delay| delay.0 > STOP_DELAY_MAX) {
        let text = format!("{} exceeds the limit of {STOP_DELAY_MAX}", delay.0);
        return problem("service.stop_delay", text);
    }
    match &service.health {
        Some(health) => check_health(spec, health),
        None => Ok(()),
    }
}

fn check_health(spec: &Spec, health: &Health) -> Result<(), Problem> {
    let kinds = [health.http.is_some(), health.tcp, health.command.is_some()];
    if kinds.iter().filter(|given| **given).count() != 1 {
        return problem(
            "service.health",
            "set exactly one of 'http', 'tcp' and 'command'",
        );
    }
    let has_number = spec.fixed_health_port(health).is_some();
    if let Some(name) = health.port.as_ref().filter(|_| !has_number)
        && !spec.named_ports.contains_key(name)
    {
        let text = format!("there is no port '{name}': add it to 'named_ports', or write a number");
        return problem("service.health.port", text);
    }
    if health.command.is_none() && spec.port_count() == 0 && !has_number {
        let text =
            "there is no port to check: set 'ports' to 1, and let the service listen on $PORT0";
        return problem("service.health", text);
    }
    if health
        .http
        .as_ref()
        .is_some_and(|path| !path.starts_with('/'))
    {
        return problem("service.health.http", "the path must start with '/'");
    }
    if health.tls && health.http.is_none() {
        return problem(
            "service.health.tls",
            "it applies only with 'http': remove it",
        );
    }
    if health.failures == 0 {
        return problem("service.health.failures", "it must be at least 1");
    }
    match health.interval.min(health.timeout) {
        Span(DurationMs::ZERO) => problem(
            "service.health.interval",
            "interval and timeout must be positive",
        ),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::{Megabytes, Service};

    type Change = fn(&mut Spec);

    fn refused(change: impl FnOnce(&mut Spec)) -> String {
        let mut spec = Spec::new("report", "true");
        spec.user = "me".to_owned();
        assert_eq!(check(&spec), Ok(()));
        change(&mut spec);
        check(&spec).unwrap_err().to_string()
    }

    #[test]
    fn problems_name_the_field_and_the_remedy() {
        let cases: [(Change, &str); 14] = [
            (
                |spec| spec.name = "a b".to_owned(),
                "name: invalid name 'a b': use 1 to 64",
            ),
            (
                |spec| spec.name = "17".to_owned(),
                "name: '17' could be mistaken",
            ),
            (
                |spec| spec.command = " ".to_owned(),
                "command: it is empty: write",
            ),
            (
                |spec| spec.env = [("export A".to_owned(), String::new().into())].into(),
                "env: invalid variable name 'export A': use no spaces",
            ),
            (|spec| spec.user.clear(), "user: it is missing"),
            (|spec| spec.cpus = f64::NAN, "cpus: NaN is out of range"),
            (
                |spec| spec.mem = Megabytes(0.0),
                "mem: 0 MB is out of range",
            ),
            (
                |spec| spec.count = 0,
                "count: 0 is not between 1 and 100000",
            ),
            (
                |spec| spec.time_zone = Some("UTC".to_owned()),
                "time_zone: there is no",
            ),
            (
                |spec| spec.schedule = Some("x".to_owned()),
                "schedule: invalid cron expression 'x'",
            ),
            (
                |spec| spec.schedule = Some("time zone: UTC".to_owned()),
                "schedule: invalid cron expression 'time zone: UTC'",
            ),
            (
                |spec| {
                    spec.schedule = Some("@daily".to_owned());
                    spec.time_zone = Some("Mars".to_owned());
                },
                "time_zone: 'Mars' is not a known time zone",
            ),
            (
                |spec| {
                    spec.service = Some(Service {
                        parallel: 1,
                        ..Service::default()
                    });
                    spec.retries = 1;
                },
                "retries: a service is always restarted",
            ),
            (
                |spec| {
                    let health = r#"{"health":{"http":"/"}}"#;
                    spec.service = Some(serde_json::from_str(health).unwrap());
                },
                "service.health: there is no port to check: set 'ports'",
            ),
        ];
        for (change, expected) in cases {
            let text = refused(change);
            assert!(text.starts_with(expected), "{text}");
        }
    }
}
