//! Validates the routes of a service. Proxies put host names and paths into their rules, so only
//! characters without a meaning there are allowed.

use std::collections::BTreeSet;

use super::{Problem, problem};
use crate::spec::{Protocol, Route, Spec};

const ROUTES_MAX: usize = 100;
const HOST_MAX: usize = 253;
const PATH_MAX: usize = 255;
/// The maximum size of all CAs of a service. Every proxy receives them twice a second.
const CA_BYTES_MAX: usize = 32 * 1024;
const PEM_END: &str = "-----END CERTIFICATE-----";
const LINE_ENDS: [char; 2] = ['\r', '\n'];

pub(super) fn check(spec: &Spec) -> Result<(), Problem> {
    let mut seen = BTreeSet::new();
    for route in spec.routes() {
        let text = if let Some(text) = route_problem(spec, route).or_else(|| tls_problem(route)) {
            format!("'{route}': {text}")
        } else if !seen.insert(route.matched()) {
            format!("'{route}' is listed twice: remove one of the two")
        } else if seen.len() > ROUTES_MAX {
            format!("a service can have up to {ROUTES_MAX} routes")
        } else {
            continue;
        };
        return problem("service.routes", text);
    }
    let cas = spec.routes().iter().filter_map(|it| it.ca.as_ref());
    let size: usize = cas.map(String::len).sum();
    if size > CA_BYTES_MAX {
        let text = format!(
            "their 'ca' fields have {size} bytes, more than {CA_BYTES_MAX}: list only the CAs that \
             issue the instances' certificates"
        );
        return problem("service.routes", text);
    }
    Ok(())
}

fn route_problem(spec: &Spec, route: &Route) -> Option<&'static str> {
    let is_http = route.host.is_some() || route.path.is_some();
    Some(if is_http == route.tcp.is_some() {
        "set 'host', 'path' or both for HTTP, or only 'tcp'"
    } else if route.tcp == Some(0) {
        "'tcp' must be a fixed port number"
    } else if route.host.as_deref().is_some_and(is_port) {
        "this is a port, not a host: write a TCP route as {tcp: PORT}"
    } else if !route.host.as_deref().is_none_or(is_host) {
        "invalid host: write a name such as shop.example.com, without a scheme, a port or '*'"
    } else if !route.path.as_deref().is_none_or(is_path) {
        "invalid path: write a prefix such as /api/v1, with letters, digits and '-', '_', '.', '~'"
    } else if route.strip_path && route.prefix().is_empty() {
        "there is no path to strip: add 'path', or remove 'strip_path'"
    } else if route
        .port
        .as_ref()
        .is_some_and(|it| !spec.named_ports.contains_key(it))
    {
        "'port' must be a name in 'named_ports'"
    } else if spec.port_count() == 0 {
        "the service has no port: set 'ports' to 1, and let it listen on $PORT0"
    } else {
        return None;
    })
}

fn tls_problem(route: &Route) -> Option<&'static str> {
    let is_https = route.protocol == Protocol::Https;
    let name = route.server_name.as_deref();
    Some(if route.tcp.is_some() && route.protocol != Protocol::Http {
        "a TCP route forwards any protocol unchanged: remove 'protocol'"
    } else if !is_https && (route.ca.is_some() || name.is_some() || route.insecure_skip_verify) {
        "'ca', 'server_name' and 'insecure_skip_verify' apply only with 'protocol: https'"
    } else if route.ca.is_some() && route.insecure_skip_verify {
        "'ca' has no effect with 'insecure_skip_verify': remove one of the two"
    } else if !route.ca.as_deref().is_none_or(is_certificates) {
        "invalid 'ca': write the PEM text of certificates after '|', not a path or a key"
    } else if !name.is_none_or(is_host) {
        "invalid 'server_name': write a name such as shop.example.com, without a port or '*'"
    } else if is_https && !route.insecure_skip_verify && name.is_none() && route.host.is_none() {
        "there is no host to verify: set 'server_name' to a name in the instances' certificate"
    } else {
        return None;
    })
}

/// Accepts only PEM certificates. Traefik would read a path on its own machine, and a private key
/// would reach everybody who may see the service.
fn is_certificates(text: &str) -> bool {
    let fits = |c: char| c.is_ascii_alphanumeric() || "+/=\r\n".contains(c);
    let is_certificate = |block: &str| {
        let body = block.strip_prefix("-----BEGIN CERTIFICATE-----");
        let body = body.and_then(|it| it.strip_suffix(PEM_END));
        body.is_some_and(|it| it.ends_with('\n') && !it.trim().is_empty() && it.chars().all(fits))
    };
    let mut blocks = text.trim_matches(LINE_ENDS).split_inclusive(PEM_END);
    text.contains(PEM_END) && blocks.all(|it| is_certificate(it.trim_start_matches(LINE_ENDS)))
}

fn is_port(host: &str) -> bool {
    let number = host.strip_prefix("tcp:").unwrap_or(host);
    number.trim_start_matches([':', ' ']).parse::<u16>().is_ok()
}

fn is_host(host: &str) -> bool {
    let fits = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, '-' | '_');
    let is_label = |label: &str| !label.is_empty() && label.chars().all(fits);
    host.len() <= HOST_MAX && host.split('.').all(is_label)
}

fn is_path(path: &str) -> bool {
    let fits = |c: char| c.is_ascii_alphanumeric() || "-_.~".contains(c);
    let is_segment = |it: &str| !matches!(it, "" | "." | "..") && it.chars().all(fits);
    let rest = path.strip_prefix('/').filter(|_| path.len() <= PATH_MAX);
    rest.is_some_and(|rest| rest.is_empty() || rest.split('/').all(is_segment))
}
