//! Finds TCP routes on which no proxy listens. Traefik opens its ports only when it starts, so it
//! ignores such a route, although the instances are ready.

use std::collections::BTreeSet;

use crate::spec::{File, Spec};

/// The start of the name of an entry point. The route's port follows it.
const PREFIX: &str = "tcp-";

/// Returns the name of the entry point that serves a TCP route.
pub(super) fn name(port: u16) -> String {
    format!("{PREFIX}{port}")
}

/// Returns a note for each TCP route whose entry point none of the services configures. It is not
/// an error, because the proxy may be submitted later, or run outside the cluster.
pub(crate) fn missing_entry_points<'a>(
    spec: &Spec,
    services: impl Iterator<Item = &'a Spec>,
) -> Vec<String> {
    let mut missing: BTreeSet<u16> = spec.routes().iter().filter_map(|it| it.tcp).collect();
    let mut configured = services.flat_map(entry_points);
    while !missing.is_empty()
        && let Some(port) = configured.next()
    {
        missing.remove(&port);
    }
    let note = |port| {
        let name = name(port);
        format!(
            "no proxy job has the entry point '{name}', so the route to TCP port {port} gets no \
             connections unless a proxy outside the cluster has it: add the port to the proxy's \
             'named_ports', and --entryPoints.{name}.address=:{port} to its command"
        )
    };
    missing.into_iter().map(note).collect()
}

/// Returns the ports of the entry points that a job names in its command line or its files.
fn entry_points(spec: &Spec) -> impl Iterator<Item = u16> {
    let files = spec.files.values().filter_map(|file| match file {
        File::Text(text) | File::Template(text) => Some(text),
        File::Secret(_) => None,
    });
    let texts = spec.args.iter().chain([&spec.command]).chain(files);
    let rests = texts.flat_map(|text| text.split(PREFIX).skip(1));
    rests.filter_map(|rest| {
        rest.split(|c: char| !c.is_ascii_digit())
            .next()?
            .parse()
            .ok()
    })
}
