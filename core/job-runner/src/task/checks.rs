//! The health check of a task.

use caprock_jobs::spec::{Health, Spec};
use caprock_proto::mesos::v1::health_check::{self, HttpCheckInfo, TcpCheckInfo};
use caprock_proto::mesos::v1::{CommandInfo, HealthCheck};

use super::{AssignedPorts, container};

pub(super) fn health_check(spec: &Spec, health: &Health, ports: &AssignedPorts) -> HealthCheck {
    let mut ports = ports.iter();
    let port = ports.find(|(name, _)| health.port.is_none() || *name == health.port);
    // Agents run checks in the container's network.
    let port = port.map_or(0, |port| container::inner_port(spec, port));
    let port = spec.fixed_health_port(health).map_or(port, u32::from);
    let http = health.http.as_ref().map(|path| HttpCheckInfo {
        port,
        scheme: health.tls.then(|| "https".to_owned()),
        path: Some(path.clone()),
        ..HttpCheckInfo::default()
    });
    let tcp = health.tcp.then(|| TcpCheckInfo {
        port,
        ..TcpCheckInfo::default()
    });
    let command = health.command.as_ref().map(|command| CommandInfo {
        value: Some(command.clone()),
        user: Some(spec.user.clone()).filter(|user| !user.is_empty() && !spec.image_user),
        ..CommandInfo::default()
    });
    let kind = match (&http, &tcp) {
        (Some(_), _) => health_check::Type::Http,
        (_, Some(_)) => health_check::Type::Tcp,
        _ => health_check::Type::Command,
    };
    let grace = health.grace.unwrap_or_else(|| spec.default_grace());
    HealthCheck {
        r#type: Some(kind as i32),
        delay_seconds: Some(0.0),
        interval_seconds: Some(health.interval.0.seconds_f64()),
        timeout_seconds: Some(health.timeout.0.seconds_f64()),
        grace_period_seconds: Some(grace.0.seconds_f64()),
        // Mesos' executors would take 0 to mean the first failure.
        consecutive_failures: Some(if health.restart {
            health.failures
        } else {
            u32::MAX
        }),
        http,
        tcp,
        command,
    }
}
