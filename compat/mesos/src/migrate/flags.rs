//! Translates the flags of a Mesos master into settings of `caprock master`.

use super::acls;
use super::check::{Assessment, Level};

/// Flags that mean the same in Caprock, with Mesos' defaults.
const SAME: &[(&str, &str)] = &[
    ("agent_ping_timeout", "15secs"),
    ("agent_removal_rate_limit", ""),
    ("agent_reregister_timeout", "10mins"),
    ("allocation_interval", "1secs"),
    ("authenticate_agents", "false"),
    ("authenticate_frameworks", "false"),
    ("authenticate_http_frameworks", "false"),
    ("authenticate_http_readonly", "false"),
    ("authenticate_http_readwrite", "false"),
    ("cluster", ""),
    ("credentials", ""),
    ("domain", ""),
    ("filter_gpu_resources", "true"),
    ("framework_sorter", "drf"),
    ("max_agent_ping_timeouts", "5"),
    ("max_completed_frameworks", "50"),
    ("max_completed_tasks_per_framework", "1000"),
    ("max_operator_event_stream_subscribers", "1000"),
    ("max_unreachable_tasks_per_framework", "1000"),
    ("min_allocatable_resources", "cpus:0.01|mem:32"),
    ("offer_timeout", ""),
    ("publish_per_framework_metrics", "true"),
    ("recovery_agent_removal_limit", "100%"),
    ("role_sorter", "drf"),
    ("roles", ""),
    ("root_submissions", "true"),
];

/// Flags that have no equivalent: the name, the default, and the consequence of another value.
#[rustfmt::skip]
const MISSING: &[(&str, &str, Level, &str)] = &[
    ("authenticators", "crammd5", Level::Blocker, "agents and drivers can only use CRAM-MD5"),
    ("authorizers", "local", Level::Blocker, "authorization uses --acls only"),
    ("http_authenticators", "basic", Level::Blocker, "HTTP clients use passwords or certificates"),
    ("http_framework_authenticators", "basic", Level::Blocker,
        "HTTP frameworks use passwords or certificates"),
    ("master_contender", "", Level::Warning, "masters elect their leader with Raft"),
    ("master_detector", "", Level::Warning, "agents must find masters by address or zk://"),
    ("allocator", "hierarchical", Level::Warning, "the built-in hierarchical allocator is used"),
    ("modules", "", Level::Warning, "masters load no modules; agents keep theirs"),
    ("modules_dir", "", Level::Warning, "masters load no modules; agents keep theirs"),
    ("hooks", "", Level::Warning, "masters run no hooks; agents keep theirs"),
    ("whitelist", "*", Level::Warning,
        "all agents are offered; exclude one with `caprock agent deactivate`"),
    ("firewall_rules", "", Level::Warning, "no endpoint is disabled; restrict them with --acls"),
    ("rate_limits", "", Level::Warning, "give the masters the same file with --rate-limits"),
    ("max_executors_per_agent", "", Level::Warning, "the number of executors is not limited"),
    ("require_agent_domain", "false", Level::Warning, "agents without a domain are accepted"),
];

/// Returns the current name of a flag. Mesos shows a flag under the name that was used to set it.
fn current_name(name: &str) -> String {
    match name {
        "authenticate" => "authenticate_frameworks".to_owned(),
        "authenticate_http" => "authenticate_http_readwrite".to_owned(),
        "user_sorter" => "role_sorter".to_owned(),
        other => other.replace("slave", "agent"),
    }
}

/// Adds the setting or the finding for one flag. Flags that concern only Mesos' own registry,
/// logging or addresses have neither.
pub(super) fn translate(name: &str, value: &str, actions: &[&str], out: &mut Assessment) {
    let name = current_name(name);
    let is_default = |default: &str| {
        value.is_empty() || value == default || (name == "allocator" && value == "HierarchicalDRF")
    };
    if let Some((_, default)) = SAME.iter().find(|(same, _)| *same == name) {
        if !is_default(default) {
            out.set(&name, value);
        }
    } else if let Some((_, default, level, effect)) = MISSING.iter().find(|row| row.0 == name) {
        if !is_default(default) {
            out.note(
                *level,
                "flags",
                format!("--{name} is not supported: {effect}"),
            );
        }
    } else if name == "fair_sharing_excluded_resource_names" {
        out.set(&name, &value.replace(['{', '}', ' '], ""));
    } else if name == "zk" {
        translate_zk(value, out);
    } else if name == "acls" {
        translate_acls(value, actions, out);
    }
}

fn translate_zk(value: &str, out: &mut Assessment) {
    if value.starts_with("zk://") {
        out.set("zk_announce", value);
    } else {
        let text = format!("set --zk-announce to the zk:// URL in {value}");
        out.note(Level::Warning, "flags", text);
    }
}

fn translate_acls(value: &str, actions: &[&str], out: &mut Assessment) {
    let Some(mut acls) = acls::to_json(value) else {
        let text = "cannot read the ACLs; pass their file to --acls unchanged";
        return out.note(Level::Warning, "acls", text);
    };
    let lists = acls.keys().filter(|key| *key != "permissive");
    for list in lists.filter(|list| !actions.contains(&list.as_str())) {
        out.note(
            Level::Warning,
            "acls",
            format!("the list {list} is ignored"),
        );
    }
    let text = match acls.get("permissive").and_then(|it| it.as_bool()) {
        Some(false) => {
            "these ACLs deny Caprock's own actions; add a manage_members entry for the operator \
             who runs the import"
        }
        _ => {
            "these ACLs are permissive, so they leave Caprock's own actions, such as \
             manage_members, and every team open to everyone"
        }
    };
    // This is the default of Mesos, which Caprock does not assume.
    acls.entry("permissive").or_insert(true.into());
    out.note(Level::Warning, "acls", text);
    out.set("acls", &serde_json::Value::Object(acls).to_string());
}
