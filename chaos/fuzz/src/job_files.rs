//! Fuzzes job files, with their variables, templates, schedules and constraints. Masters parse
//! them too, for the web console. A job that is accepted must reach a master unchanged.

use caprock_job_file::{Found, check, parse_text};
use caprock_jobs::Spec;

/// Parses the input as a job file.
pub fn run(input: &[u8]) {
    let Ok(text) = std::str::from_utf8(input) else {
        return;
    };
    match parse_text(text, "me") {
        Ok(parsed) => parsed.specs.iter().for_each(assert_reaches_master),
        // The caller puts the file's name before the message.
        Err(error) => assert!(error.to_string().starts_with(':'), "{error}"),
    }
}

/// Checks that a master reads a valid job from the JSON that the CLI sends, and finds it valid too.
pub(crate) fn assert_reaches_master(spec: &Spec) {
    let json = serde_json::to_string(spec).expect("a job can be serialized");
    let read: Found = serde_json::from_str(&json).unwrap_or_else(|error| panic!("{error}: {json}"));
    assert!(read.unknown.is_empty(), "{:?}: {json}", read.unknown);
    assert_eq!(&read.spec, spec, "{json}");
    assert!(check(&read.spec).is_ok(), "{json}");
}

const FILES: [&str; 9] = [
    include_str!("../../../examples/environments/shop.yaml"),
    include_str!("../../../examples/guestbook/db.yaml"),
    include_str!("../../../examples/guestbook/web.yaml"),
    include_str!("../../../examples/mpi/pi.yaml"),
    include_str!("../../../examples/routing/haproxy.yaml"),
    include_str!("../../../examples/stacks/etcd.yaml"),
    "name: report\ncommand: [echo, 010]\nschedule: '*/5 1-3 * jan mon'\ntime_zone: Europe/Berlin\n\
     constraints: ['rack == r1, r2', 'hostname != a.*']\ntime_limit: 01:30:00\nmem: 1Gi\n",
    "- &base {name: a, command: x, cpus: 500m, env: {A: 1.10, B: {template: '{{ index }}'}}}\n\
     - {<<: *base, name: b, after: a, count: 3}\n",
    r#"{"name": "n", "command": "x", "env": {"B": null}, "service": {"min_healthy_time": "1s"}}"#,
];

/// Returns valid job files.
pub fn seeds() -> Vec<Vec<u8>> {
    FILES.map(|text| text.as_bytes().to_vec()).to_vec()
}

#[cfg(test)]
mod tests {
    /// Mutations of a rejected seed would rarely get past its mistake.
    #[test]
    fn seeds_are_accepted() {
        for text in super::FILES {
            super::parse_text(text, "me").unwrap();
        }
    }
}
