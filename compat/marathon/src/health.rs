//! The health check of an app.

use serde_json::json;

use crate::Job;
use crate::app::{seconds, set};
use crate::ports::Ports;
use crate::source::Source;
use crate::variables::Variables;

/// Marathon's default, in seconds. It is half the default `progress_deadline`.
const GRACE: f64 = 300.0;

/// A health check whose port may still need a name.
#[derive(Debug)]
pub(crate) struct Check {
    fields: Job,
    command: Option<String>,
    /// The index and the name of the port.
    port: Option<(usize, String)>,
    grace: f64,
}

/// Why a health check cannot be converted.
#[derive(Debug, thiserror::Error)]
enum Unusable {
    #[error("it has no command")]
    NoCommand,
    #[error("unknown protocol '{0}'")]
    Protocol(String),
    #[error("the app does not declare the port that it checks")]
    Port,
}

/// Reads the first of the app's health and readiness checks that a job can support.
pub(crate) fn read(app: &mut Source<'_>, ports: &Ports) -> Option<Check> {
    let mut found = None;
    for mut source in app.objects("healthChecks") {
        if found.is_some() {
            source.reject("a service has one health check");
            continue;
        }
        match one(&mut source, ports) {
            Ok(check) => found = Some(check),
            Err(reason) => source.reject(&reason.to_string()),
        }
    }
    for mut source in app.objects("readinessChecks") {
        if found.is_some() {
            source.reject("a service has one check; use 'min_healthy_time' to slow down an update");
            continue;
        }
        match readiness(&mut source, ports) {
            Ok(check) => found = Some(check),
            Err(reason) => source.reject(&reason.to_string()),
        }
    }
    found
}

/// Converts a readiness check to a health check that never replaces an instance.
fn readiness(source: &mut Source<'_>, ports: &Ports) -> Result<Check, Unusable> {
    let name = source
        .text("portName")
        .unwrap_or_else(|| "http-api".to_owned());
    let name = name.replace('.', "-");
    let index = ports.all.iter().position(|port| port.name == name);
    let port = Some((index.ok_or(Unusable::Port)?, name));
    let mut fields = Job::new();
    set(
        &mut fields,
        "http",
        absolute(&source.text("path").unwrap_or_default()),
    );
    let is_https = source
        .text("protocol")
        .is_some_and(|it| it.eq_ignore_ascii_case("HTTPS"));
    set(&mut fields, "tls", is_https.then_some(true));
    timers(source, [30.0, 10.0], &mut fields);
    set(&mut fields, "restart", false);
    source.take("name");
    source.take("httpStatusCodesForReady");
    let text = "it now accepts any status from 200 to 399, and continues after the deployment: an \
                instance that fails it gets no traffic";
    source.note("", text);
    Ok(Check {
        fields,
        command: None,
        port,
        grace: 0.0,
    })
}

fn absolute(path: &str) -> String {
    format!("/{}", path.trim_start_matches('/'))
}

/// Converts the interval and the timeout, which have these defaults in seconds.
fn timers(source: &mut Source<'_>, [interval, timeout]: [f64; 2], fields: &mut Job) {
    for (field, name, default) in [
        ("interval", "intervalSeconds", interval),
        ("timeout", "timeoutSeconds", timeout),
    ] {
        set(
            fields,
            field,
            seconds(source.number(name).unwrap_or(default)),
        );
    }
}

fn one(source: &mut Source<'_>, ports: &Ports) -> Result<Check, Unusable> {
    let protocol = source.text("protocol").unwrap_or_else(|| "HTTP".to_owned());
    let path = source.text("path").unwrap_or_default();
    let (index, number) = (source.integer("portIndex"), source.integer::<u16>("port"));
    let (mut fields, mut command, mut port) = (Job::new(), None, None);
    match protocol.to_ascii_uppercase().trim_start_matches("MESOS_") {
        scheme @ ("HTTP" | "HTTPS") => {
            set(&mut fields, "http", absolute(&path));
            set(&mut fields, "tls", (scheme == "HTTPS").then_some(true));
        }
        "TCP" => set(&mut fields, "tcp", true),
        "COMMAND" => {
            let value = source.object("command").text("value");
            command = Some(value.ok_or(Unusable::NoCommand)?);
        }
        _ => return Err(Unusable::Protocol(protocol)),
    }
    if command.is_none() {
        let number = number.filter(|number| *number != 0);
        let index = number.map_or(Some(index.unwrap_or(0)), |it| ports.with_number(it));
        port = index.and_then(|index| Some((index, ports.all.get(index)?.name.clone())));
        if port.is_none() {
            let number = number.ok_or(Unusable::Port)?;
            set(&mut fields, "port", number);
        }
    }
    let grace = source.number("gracePeriodSeconds").unwrap_or(GRACE);
    set(&mut fields, "grace", seconds(grace));
    timers(source, [60.0, 20.0], &mut fields);
    match source.integer::<u32>("maxConsecutiveFailures").unwrap_or(3) {
        0 => set(&mut fields, "restart", false),
        failures => set(&mut fields, "failures", failures),
    }
    source.ignore_default("delaySeconds", &[json!(0), json!(15)]);
    source.unsupported("delaySeconds", "checks start immediately; use 'grace'");
    source.ignore_default("ipProtocol", &[json!("IPv4")]);
    Ok(Check {
        fields,
        command,
        port,
        grace,
    })
}

impl Check {
    /// Returns whether the check needs a named port. Only the first port can be checked without a
    /// name.
    pub fn needs_port_name(&self) -> bool {
        self.port.as_ref().is_some_and(|(index, _)| *index > 0)
    }

    pub fn write(mut self, variables: &mut Variables, service: &mut Job) {
        if let Some((_, name)) = self.port {
            variables.expect_port();
            set(
                &mut self.fields,
                "port",
                variables.has_port_names.then_some(name),
            );
        }
        let command = self.command.map(|command| variables.for_check(&command));
        set(&mut self.fields, "command", command);
        set(service, "health", self.fields);
        // Marathon has no deadline, so a slow start must not roll the update back.
        let deadline = (self.grace > GRACE).then(|| seconds(2.0 * self.grace));
        set(service, "progress_deadline", deadline);
    }
}
