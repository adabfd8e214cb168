//! Renders the access tables as Markdown, for `docs/reference/api.md`.

use http::Method;

use super::{Acl, Call, Grpc, Realm, Route, Rule};
use crate::acl::Action;

fn table(header: &[&str], rows: impl Iterator<Item = String>) -> String {
    let mut text = format!("| {} |\n", header.join(" | "));
    text.push_str(&format!("|{}\n", "---|".repeat(header.len())));
    text.extend(rows.map(|row| format!("| {row} |\n")));
    text
}

/// Joins the names of adjacent rows whose other cells are equal.
fn joined(rows: impl Iterator<Item = (&'static str, String)>) -> impl Iterator<Item = String> {
    let rows = Vec::from_iter(rows);
    let groups = rows.chunk_by(|a, b| a.1 == b.1).map(|group| {
        let names = Vec::from_iter(group.iter().map(|(name, _)| *name));
        format!("`{}` | {}", names.join("`, `"), group[0].1)
    });
    Vec::from_iter(groups).into_iter()
}

fn rule(rule: Rule) -> String {
    let names = |actions: &[Action]| {
        let names: Vec<String> = actions.iter().map(|name| format!("`{name}`")).collect();
        names.join(", ")
    };
    let acl = match rule.acl {
        Acl::Open => "none".to_owned(),
        Acl::Require(action) => format!("requires `{action}`"),
        Acl::Path => format!("requires `{}`", Action::GetEndpoints),
        Acl::PerObject(actions) => format!("per object {}", names(actions)),
        Acl::Filter(actions) => format!("filtered by {}", names(actions)),
        Acl::PerCall => "per call".to_owned(),
    };
    format!("{} | {acl}", rule.realm.name())
}

/// Renders the table of realms and their flags.
pub fn realms() -> String {
    let rows = Realm::ALL.into_iter().map(|realm| {
        let flags = realm.flags().iter();
        let flags: Vec<String> = flags.map(|flag| format!("`{}`", flag.name())).collect();
        match flags.is_empty() {
            true => format!("{} | never", realm.name()),
            false => format!("{} | {}", realm.name(), flags.join(" or ")),
        }
    });
    table(&["Realm", "An open peer needs a principal with"], rows)
}

/// Renders the table of HTTP routes.
pub fn routes<'t, E: 't>(routes: impl IntoIterator<Item = &'t Route<E>>) -> String {
    let rows = routes.into_iter().map(|route| {
        let methods: Vec<&str> = route.methods.iter().map(Method::as_str).collect();
        let methods = match methods.is_empty() {
            true => "ANY".to_owned(),
            false => methods.join(","),
        };
        let leader = if route.leader_only { " (leader)" } else { "" };
        let (path, summary) = (route.path, route.summary);
        let rule = rule(route.rule);
        format!("`{methods} {path}` | {rule} | {summary}{leader}")
    });
    table(&["Route", "Realm", "ACL", "Description"], rows)
}

/// Renders the table of calls or messages. `kind` is the title of the first column.
pub fn calls(kind: &str, calls: &[Call]) -> String {
    let row = |call: &Call| (call.name, rule(call.rule));
    table(&[kind, "Realm", "ACL"], joined(calls.iter().map(row)))
}

/// Renders the table of gRPC methods.
pub fn grpc(methods: &[Grpc]) -> String {
    let rows = methods.iter().map(|method| {
        let roles: Vec<&str> = method.roles.iter().map(|role| role.as_str()).collect();
        let roles = match roles.is_empty() {
            true => "not needed".to_owned(),
            false => roles.join(", "),
        };
        (method.path, format!("{} | {roles}", rule(method.rule)))
    });
    table(&["Method", "Realm", "ACL", "Certificate"], joined(rows))
}
