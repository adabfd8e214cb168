//! Hints for users who take `ports` for a port number, as in Docker.

use caprock_jobs::{Problem, Spec};

/// What the field means, and what to write instead.
pub const PORTS_HINT: &str = "'ports' is a number of ports, which tasks find in $PORT0, $PORT1. \
    For a fixed port, write 'named_ports: {http: 80}' in a job file. To publish a container's \
    port, write 'network: bridge', 'named_ports: {http: auto}' and 'container_ports: {http: 80}'";

/// The ports of FTP, SSH, Telnet, SMTP, DNS, HTTP and Kerberos. Higher numbers, such as 443, exceed
/// the limit, so they are errors.
const WELL_KNOWN: [u32; 8] = [21, 22, 23, 25, 53, 80, 81, 88];

/// Returns a warning if a number of ports is probably meant as a port number.
pub fn ports_warning(ports: u32) -> Option<String> {
    let text = || format!("each task gets {ports} ports, not port {ports}: {PORTS_HINT}");
    WELL_KNOWN.contains(&ports).then(text)
}

/// Adds the hint to a problem that the number in `ports` causes.
pub(super) fn add_hint(spec: &Spec, mut problem: Problem) -> Problem {
    if problem.field == "ports" && spec.ports as usize > spec.named_ports.len() {
        problem.text = format!("{}: {PORTS_HINT}", problem.text);
    }
    problem
}

/// Returns whether a line, counted from 1, starts the value of `ports`.
pub(super) fn starts_value(text: &str, line: usize) -> bool {
    let lines = text.lines().take(line);
    let lines = lines.filter(|it| !it.trim().is_empty() && !it.trim().starts_with('#'));
    let lines = Vec::from_iter(lines);
    let field = |line: &str| {
        let start = line.trim_start_matches([' ', '-']);
        let rest = start.strip_prefix("ports:");
        let rest = rest.or_else(|| start.strip_prefix("\"ports\":"))?;
        let is_bare = rest.trim().is_empty() || rest.trim().starts_with('#');
        Some((line.len() - start.len(), is_bare))
    };
    match lines[..] {
        [.., current] if field(current).is_some() => true,
        [.., previous, current] => field(previous).is_some_and(|(column, is_bare)| {
            let start = current.trim_start_matches([' ', '-']);
            is_bare && current.len() - start.len() > column
        }),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn messages(fields: &str) -> String {
        match crate::parse_text(&format!("name: a\ncommand: x\n{fields}\n"), "me") {
            Ok(parsed) => parsed.warnings.concat(),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn port_number_gets_the_hint_in_every_notation() {
        for fields in [
            "ports: 80",
            "ports: 22",
            "ports: 443",
            "ports: 8080",
            "ports: 8080:80",
            "ports: '8080:80'",
            "ports: 80/tcp",
            "ports: [80]",
            "ports: {http: 80}",
            "ports:\n- 80",
            "ports: # web\n  # http\n  - '8080:80'",
            "ports:\n  http: 80",
        ] {
            let text = messages(fields);
            assert!(text.contains(PORTS_HINT), "{fields}: {text}");
        }
    }

    #[test]
    fn number_of_ports_and_mistakes_in_other_fields_get_no_hint() {
        for fields in ["ports: 1", "ports: 32", "named_ports: {http: 80}"] {
            assert_eq!(messages(fields), "", "{fields}");
        }
        for fields in ["ports: 1\ncount: many", "ports: 1\ncpus: 0"] {
            let text = messages(fields);
            assert!(
                text.starts_with(":4: ") && !text.contains(PORTS_HINT),
                "{text}"
            );
        }
    }
}
