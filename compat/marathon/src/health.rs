//! The health check of an app.

use serde_json::json;

use crate::Job;
use crate::app::{seconds, set};
use crate::ports::Ports;
use crate::source::Source;
use crate::variables::Variables;

/// The failure count that replaces Marathon's value 0, which means that an unhealthy task is never
/// killed.
const NEVER: u32 = 1_000_000_000;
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

/// Reads the first of the app's health checks that a job can support.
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
    found
}

fn one(source: &mut Source<'_>, ports: &Ports) -> Result<Check, Unusable> {
    let protocol = source.text("protocol").unwrap_or_else(|| "HTTP".to_owned());
    let path = source.text("path").unwrap_or_default();
    let (index, number) = (source.integer("portIndex"), source.integer::<u16>("port"));
    let (mut fields, mut command, mut port) = (Job::new(), None, None);
    match protocol.to_ascii_uppercase().trim_start_matches("MESOS_") {
        "HTTP" => set(
            &mut fields,
            "http",
            format!("/{}", path.trim_start_matches('/')),
        ),
        "TCP" => set(&mut fields, "tcp", true),
        "HTTPS" => {
            source.note("protocol", "HTTPS is replaced by a TCP check");
            set(&mut fields, "tcp", true);
        }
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
    for (field, name, default) in [
        ("interval", "intervalSeconds", 60.0),
        ("timeout", "timeoutSeconds", 20.0),
    ] {
        set(
            &mut fields,
            field,
            seconds(source.number(name).unwrap_or(default)),
        );
    }
    let failures = source.integer("maxConsecutiveFailures").unwrap_or(3);
    set(
        &mut fields,
        "failures",
        if failures == 0 { NEVER } else { failures },
    );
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
