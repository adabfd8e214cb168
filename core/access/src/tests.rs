//! Decisions of ACL files: lists, roles and the administrative actions.

use serde_json::{Value, json};

use super::*;

const ADMINISTRATION: [Action; 5] = [
    Action::ManageTokens,
    Action::SaveSnapshots,
    Action::ManageCertificates,
    Action::ManageMembers,
    Action::UpdateJobQueue,
];

fn acls(file: Value) -> Common {
    serde_json::from_value(file).unwrap()
}

/// Builds a list that allows one principal everything and denies all others.
fn only(principal: &str, objects: &str) -> Value {
    json!([
        {"principals": {"values": [principal]}, objects: {"type": "ANY"}},
        {"principals": {"type": "ANY"}, objects: {"type": "NONE"}},
    ])
}

fn administration(acls: &Common, principal: &str) -> [bool; 5] {
    ADMINISTRATION.map(|action| acls.allows(action, Some(principal), None))
}

#[test]
fn first_matching_entry_decides() {
    let acls = acls(json!({"get_endpoints": [
        {"principals": {"values": ["a"]}, "paths": {"values": ["/metrics"]}},
        {"principals": {"type": "ANY"}, "paths": {"type": "NONE"}},
    ]}));
    assert!(acls.allows(Action::GetEndpoints, Some("a"), Some("/metrics")));
    assert!(!acls.allows(Action::GetEndpoints, Some("a"), Some("/files/debug")));
    assert!(!acls.allows(Action::GetEndpoints, None, Some("/metrics")));
    assert!(acls.allows(Action::SetLogLevel, None, None));
    assert!(acls.allows_some(Action::GetEndpoints, Some("a")));
    assert!(!acls.allows_all(Action::GetEndpoints, Some("a")));
}

#[test]
fn misspelled_action_is_reported() {
    let text = r#"{"permissive":false,"run_task":[],"run_tasks":[],"role_bindings":[]}"#;
    assert_eq!(unknown_keys(text).unwrap(), ["run_task"]);
}

#[test]
fn invalid_entries_name_their_place() {
    let any = json!({"type": "ANY"});
    for (file, expected) in [
        (
            json!({"run_tasks": [{"principals": any}]}),
            "run_tasks, entry 1: missing field `users`",
        ),
        (
            json!({"manage_tokens": [{"principals": any, "roles": any}]}),
            "manage_tokens, entry 1: unknown field `roles`",
        ),
        (
            json!({"role_bindings": [{"role": "root", "principals": []}]}),
            "role_bindings: unknown variant `root`",
        ),
        (
            json!({"role_bindings": [{"role": "viewer", "principals": [], "users": []}]}),
            "only the role 'submitter'",
        ),
    ] {
        let error = serde_json::from_value::<Common>(file).unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[test]
fn monitor_sees_the_usage_of_all_teams_but_no_command_or_variable() {
    let acls = acls(json!({"role_bindings": [{"role": "monitor", "principals": ["p"]}]}));
    let is_allowed = |action: &&Action| {
        acls.allows(**action, Some("p"), Some("/metrics"))
            && acls.file_reaches_teams(**action, Some("p"))
    };
    let allowed = Action::ALL.iter().filter(is_allowed);
    let mut allowed: Vec<_> = allowed.map(|it| it.name()).collect();
    allowed.sort_unstable();
    let expected = "get_endpoints get_maintenance_schedules get_maintenance_statuses get_quotas \
                    view_containers view_flags view_frameworks view_roles";
    assert_eq!(allowed.join(" "), expected);
    for action in [Action::ViewTasks, Action::ViewExecutors] {
        assert!(!acls.allows(action, Some("p"), Some("p")), "{action}");
    }
    let (team, user) = (Some("shop"), "www");
    for (principal, is_monitor) in [("p", true), ("guest", false)] {
        let rights = crate::Rights::new(acls.clone(), Some(principal));
        assert_eq!(rights.sees_instances(Owner { team, user }), is_monitor);
        assert!(!rights.sees_job(Owner { team, user }));
    }
}

#[test]
fn empty_file_hides_nothing_and_allows_everything() {
    let empty = acls(json!({}));
    assert!(empty.hides_nothing());
    assert!(Action::ALL.iter().all(|it| empty.allows(*it, None, None)));
    assert!(!acls(json!({"permissive": false})).hides_nothing());
    assert!(!acls(json!({"view_tasks": only("a", "users")})).hides_nothing());
}

#[test]
fn restricted_principal_cannot_escape_through_tokens_or_snapshots() {
    let quotas = acls(json!({"permissive": true, "update_quotas": only("op", "roles")}));
    assert_eq!(administration(&quotas, "op"), [true; 5]);
    let allowed = administration(&quotas, "intern");
    assert_eq!(allowed, [false, true, true, true, true]);

    let tasks = acls(json!({"permissive": true, "view_tasks": only("op", "users")}));
    let allowed = administration(&tasks, "intern");
    assert_eq!(allowed, [false, false, true, true, true]);

    let all = only("op", "users");
    let strict = acls(json!({"permissive": false, "run_tasks": all, "view_tasks": all}));
    assert_eq!(administration(&strict, "op"), [true; 5]);
    assert_eq!(administration(&strict, "intern"), [false; 5]);
    let closed = acls(json!({"permissive": false}));
    assert_eq!(administration(&closed, "op"), [false; 5]);
}

#[test]
fn file_without_a_default_lets_no_login_administer_the_cluster() {
    for file in [json!({}), json!({"update_quotas": only("op", "roles")})] {
        let rules = acls(file);
        assert_eq!(administration(&rules, "op"), [false; 5]);
        assert_eq!(administration(&rules, "intern"), [false; 5]);
        assert!(!rules.allows(Action::ManageTeams, Some("op"), None));
        assert!(rules.allows(Action::RunTasks, Some("intern"), Some("root")));
    }
}

#[test]
fn administrative_list_denies_everyone_it_does_not_name() {
    let acls = acls(json!({"manage_members": [{"principals": {"values": ["op"]}}]}));
    assert!(acls.allows(Action::ManageMembers, Some("op"), None));
    assert!(!acls.allows(Action::ManageMembers, Some("intern"), None));
    assert!(!acls.allows(Action::ManageTokens, Some("intern"), None));
}

#[test]
fn roles_grant_their_actions_and_nothing_else() {
    // Priorities are unrestricted unless the file has a list for them.
    let acls = acls(
        json!({"use_priorities": only("op", "priorities"), "role_bindings": [
            {"role": "admin", "principals": ["root"]},
            {"role": "viewer", "principals": ["eve"]},
            {"role": "submitter", "principals": ["ann"]},
            {"role": "submitter", "principals": ["ci"], "users": ["deploy"]},
        ]}),
    );
    let may = |principal, action, object| acls.allows(action, Some(principal), Some(object));
    for &action in Action::ALL {
        assert!(may("root", action, "x"), "{action}");
        assert!(!may("guest", action, "guest"), "{action}");
        assert!(!acls.allows(action, None, None), "{action}");
        let reads = action.name().starts_with("view_") || action.name().starts_with("get_");
        assert_eq!(may("eve", action, "/metrics"), reads, "{action}");
    }
    assert!(!may("eve", Action::GetEndpoints, "/logging/toggle"));
    for action in [Action::RunTasks, Action::ViewTasks, Action::AccessSandboxes] {
        assert!(may("ann", action, "ann") && may("ci", action, "deploy"));
        assert!(!may("ann", action, "root") && !may("ci", action, "ci"));
    }
    assert!(may("ci", Action::TeardownFrameworks, "ci"));
    assert!(!may("ci", Action::TeardownFrameworks, "ann"));
    assert_eq!(administration(&acls, "ann"), [false; 5]);
    assert_eq!(administration(&acls, "eve"), [false; 5]);
}

#[test]
fn role_applies_despite_a_catch_all_entry() {
    let acls = acls(json!({
        "run_tasks": only("marathon", "users"),
        "role_bindings": [{"role": "admin", "principals": ["op"]}],
    }));
    assert!(acls.allows(Action::RunTasks, Some("op"), Some("root")));
    assert!(acls.allows(Action::RunTasks, Some("marathon"), Some("root")));
}

#[test]
fn priorities_are_restricted_only_by_their_own_list() {
    let bindings = json!([{"role": "submitter", "principals": ["ann", "bob"]}]);
    let list = json!([{"principals": {"values": ["ann"]}, "priorities": {"values": ["10"]}}]);
    let open = acls(json!({"role_bindings": bindings}));
    let listed = acls(json!({"role_bindings": bindings, "use_priorities": list}));
    for (principal, priority, is_listed) in [
        ("ann", "10", true),
        ("ann", "11", false),
        ("bob", "10", false),
    ] {
        let allows =
            |acls: &Common| acls.allows(Action::UsePriorities, Some(principal), Some(priority));
        assert_eq!((allows(&open), allows(&listed)), (true, is_listed));
    }
}

#[test]
fn restricted_principals_get_only_the_secrets_that_are_granted() {
    let restricted = acls(json!({"run_tasks": only("marathon", "users")}));
    let bound = acls(json!({"role_bindings": [{"role": "submitter", "principals": ["ann"]}]}));
    for action in [Action::UseSecrets, Action::ManageSecrets] {
        assert!(acls(json!({})).allows(action, None, Some("db")));
        assert!(restricted.allows(action, Some("marathon"), Some("db")));
        assert!(!restricted.allows(action, Some("intern"), Some("db")));
        assert!(bound.allows(action, Some("ann"), Some("ann/db")));
        for name in ["db", "ann", "anna/db", "bob/ann/db"] {
            assert!(!bound.allows(action, Some("ann"), Some(name)), "{name}");
        }
    }
}

#[test]
fn removing_the_last_role_binding_allows_nothing() {
    for (file, is_open) in [
        (json!({"role_bindings": []}), false),
        (json!({"role_bindings": null}), false),
        (json!({"role_bindings": [], "permissive": true}), true),
        (json!({"permissive": true}), true),
    ] {
        let rules = acls(file.clone());
        let runs = rules.allows(Action::RunTasks, Some("ann"), Some("root"));
        assert_eq!(runs, is_open, "{file}");
        assert_eq!(administration(&rules, "ann"), [is_open; 5], "{file}");
    }
}

#[test]
fn job_is_not_advised_to_become_a_member() {
    for (principal, can_join) in [("ann", true), ("job:flow@shop", false)] {
        let text = Denial::new(Some(principal), Action::ViewTasks, Some("blog")).to_string();
        assert_eq!(text.contains("team add blog"), can_join, "{text}");
    }
}
