//! Access control lists of Mesos' local authorizer: the rule that decides, and the lists that
//! masters and agents both have. The first entry that matches decides (Mesos:
//! src/authorizer/local/authorizer.cpp).

use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::source;

/// What Mesos' lists are called. Masters and agents share one file, and each reads its own.
const NAMES: &[&str] = &[
    "access_mesos_logs",
    "access_sandboxes",
    "attach_containers_input",
    "attach_containers_output",
    "create_block_disks",
    "create_mount_disks",
    "create_volumes",
    "deactivate_agents",
    "destroy_block_disks",
    "destroy_mount_disks",
    "destroy_raw_disks",
    "destroy_volumes",
    "drain_agents",
    "get_endpoints",
    "get_maintenance_schedules",
    "get_maintenance_statuses",
    "get_quotas",
    "kill_nested_containers",
    "kill_standalone_containers",
    "launch_nested_container_sessions_as_user",
    "launch_nested_container_sessions_under_parent_with_user",
    "launch_nested_containers_as_user",
    "launch_nested_containers_under_parent_with_user",
    "launch_standalone_containers",
    "mark_agents_gone",
    "mark_resource_providers_gone",
    "modify_resource_provider_configs",
    "permissive",
    "prune_images",
    "reactivate_agents",
    "register_agents",
    "register_frameworks",
    "remove_nested_containers",
    "remove_standalone_containers",
    "reserve_resources",
    "resize_volumes",
    "run_tasks",
    "set_log_level",
    "start_maintenances",
    "stop_maintenances",
    "teardown_frameworks",
    "unreserve_resources",
    "update_maintenance_schedules",
    "update_quotas",
    "update_weights",
    "view_containers",
    "view_executors",
    "view_flags",
    "view_frameworks",
    "view_resource_providers",
    "view_roles",
    "view_standalone_containers",
    "view_tasks",
    "wait_nested_containers",
    "wait_standalone_containers",
];

/// The lists that masters and agents both have; without any, everything is allowed.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Common {
    permissive: Option<bool>,
    get_endpoints: Vec<GetEndpoint>,
    view_flags: Vec<ViewFlags>,
    set_log_level: Vec<SetLogLevel>,
    access_mesos_logs: Vec<AccessLogs>,
    view_roles: Vec<OfRoles>,
    view_frameworks: Vec<OfUsers>,
    view_tasks: Vec<OfUsers>,
    view_executors: Vec<OfUsers>,
}

#[derive(Debug, Deserialize)]
struct GetEndpoint {
    principals: Entity,
    paths: Entity,
}

#[derive(Debug, Deserialize)]
struct ViewFlags {
    principals: Entity,
    flags: Entity,
}

#[derive(Debug, Deserialize)]
struct SetLogLevel {
    principals: Entity,
    level: Entity,
}

#[derive(Debug, Deserialize)]
struct AccessLogs {
    principals: Entity,
    logs: Entity,
}

/// An entry about roles.
#[derive(Debug, Deserialize)]
pub struct OfRoles {
    principals: Entity,
    roles: Entity,
}

/// An entry about users of the agents' machines.
#[derive(Debug, Deserialize)]
pub struct OfUsers {
    principals: Entity,
    users: Entity,
}

/// One side of an entry.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Entity {
    r#type: EntityType,
    values: Vec<String>,
}

#[derive(Debug, Default, Deserialize, Clone, Copy, PartialEq, Eq)]
#[serde(rename_all = "UPPERCASE")]
enum EntityType {
    #[default]
    Some,
    Any,
    None,
}

/// Why a value of `--acls` cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum BadAcls {
    #[error("cannot read --acls: {0}")]
    Unreadable(#[from] std::io::Error),
    #[error("--acls are not usable: {0}")]
    Json(#[from] serde_json::Error),
    #[error("--acls are not usable: they are empty; write {{}} for no rules")]
    Empty,
}

/// Reads the lists that the flag names; none without the flag.
pub fn read<T: DeserializeOwned + Default>(flag: Option<&str>) -> Result<T, BadAcls> {
    let Some(value) = flag else {
        return Ok(T::default());
    };
    let text = source::read(value)?;
    if text.trim().is_empty() {
        return Err(BadAcls::Empty);
    }
    for name in unknown(&text)? {
        tracing::warn!(
            name,
            "--acls have a list that Mesos does not know: it guards nothing"
        );
    }
    Ok(serde_json::from_str(&text)?)
}

/// The names in a file that are none of Mesos' lists: a slip of the pen would open in silence what
/// the list was to close.
fn unknown(text: &str) -> serde_json::Result<Vec<String>> {
    let lists: serde_json::Map<String, serde_json::Value> = serde_json::from_str(text)?;
    let names = lists.into_iter().map(|(name, _)| name);
    Ok(names
        .filter(|name| !NAMES.contains(&name.as_str()))
        .collect())
}

impl Common {
    /// Whether this principal may use an endpoint that is guarded by its path.
    pub fn may_get_endpoint(&self, principal: Option<&str>, path: &str) -> bool {
        let acls = self.get_endpoints.iter();
        let pairs = acls.map(|acl| (&acl.principals, &acl.paths));
        self.decide(pairs, principal, Some(path))
    }

    /// Whether this principal may see the flags.
    pub fn may_view_flags(&self, principal: Option<&str>) -> bool {
        let acls = self.view_flags.iter();
        let pairs = acls.map(|acl| (&acl.principals, &acl.flags));
        self.decide(pairs, principal, None)
    }

    /// Whether this principal may raise the verbosity of the log.
    pub fn may_set_log_level(&self, principal: Option<&str>) -> bool {
        let acls = self.set_log_level.iter();
        let pairs = acls.map(|acl| (&acl.principals, &acl.level));
        self.decide(pairs, principal, None)
    }

    /// Whether this principal may see a role, its weight and what is reserved or allocated.
    pub fn may_view_role(&self, principal: Option<&str>, role: &str) -> bool {
        self.decide_role(&self.view_roles, principal, role)
    }

    /// Whether this principal may see the frameworks of a user.
    pub fn may_view_framework(&self, principal: Option<&str>, user: &str) -> bool {
        self.decide_user(&self.view_frameworks, principal, Some(user))
    }

    /// Whether this principal may see what tasks run as a user.
    pub fn may_view_task(&self, principal: Option<&str>, user: &str) -> bool {
        self.decide_user(&self.view_tasks, principal, Some(user))
    }

    /// Whether this principal may see what executors run as a user.
    pub fn may_view_executor(&self, principal: Option<&str>, user: &str) -> bool {
        self.decide_user(&self.view_executors, principal, Some(user))
    }

    /// Whether everybody may see all frameworks, tasks and executors.
    pub fn hides_nothing(&self) -> bool {
        let lists = [
            &self.view_frameworks,
            &self.view_tasks,
            &self.view_executors,
        ];
        self.permissive.unwrap_or(true) && lists.iter().all(|list| list.is_empty())
    }

    /// Whether no role, framework or task is hidden from this principal.
    pub fn may_view_everything(&self, principal: Option<&str>) -> bool {
        let roles = self
            .view_roles
            .iter()
            .map(|acl| (&acl.principals, &acl.roles));
        let users = self.view_frameworks.iter().chain(&self.view_tasks);
        // An entry that hides single names says nothing about "any".
        let named_users = users
            .flat_map(|acl| &acl.users.values)
            .map(|user| Some(user.as_str()));
        let mut named_roles = self.view_roles.iter().flat_map(|acl| &acl.roles.values);
        self.decide(roles, principal, None)
            && named_roles.all(|role| self.may_view_role(principal, role))
            && named_users.chain([None]).all(|user| {
                self.decide_user(&self.view_frameworks, principal, user)
                    && self.decide_user(&self.view_tasks, principal, user)
            })
    }

    /// Whether this principal may read the log of this process.
    pub fn may_read_log(&self, principal: Option<&str>) -> bool {
        let acls = self.access_mesos_logs.iter();
        self.decide(
            acls.map(|acl| (&acl.principals, &acl.logs)),
            principal,
            None,
        )
    }

    /// Decides about a role.
    pub fn decide_role(&self, acls: &[OfRoles], principal: Option<&str>, role: &str) -> bool {
        let pairs = acls.iter().map(|acl| (&acl.principals, &acl.roles));
        self.decide(pairs, principal, Some(role))
    }

    /// Decides about a user; none stands for any.
    pub fn decide_user(
        &self,
        acls: &[OfUsers],
        principal: Option<&str>,
        user: Option<&str>,
    ) -> bool {
        let pairs = acls.iter().map(|acl| (&acl.principals, &acl.users));
        self.decide(pairs, principal, user)
    }

    /// Decides by the first pair of principals and objects that matches.
    pub fn decide<'a>(
        &self,
        acls: impl Iterator<Item = (&'a Entity, &'a Entity)>,
        subject: Option<&str>,
        object: Option<&str>,
    ) -> bool {
        for (subjects, objects) in acls {
            if subjects.matches(subject, false) && objects.matches(object, true) {
                return subjects.allows(subject) && objects.allows(object);
            }
        }
        self.permissive.unwrap_or(true)
    }
}

impl Entity {
    /// A request without a value stands for any: only ANY and NONE say something about it.
    fn matches(&self, wanted: Option<&str>, hierarchical: bool) -> bool {
        match (self.r#type, wanted) {
            (EntityType::Any | EntityType::None, _) => true,
            (EntityType::Some, None) => false,
            (EntityType::Some, Some(wanted)) => self.values.iter().any(|value| {
                value == wanted || hierarchical && is_below(wanted, value.strip_suffix("/%"))
            }),
        }
    }

    fn allows(&self, wanted: Option<&str>) -> bool {
        match self.r#type {
            EntityType::None => false,
            EntityType::Any => true,
            EntityType::Some => wanted.is_some(),
        }
    }
}

fn is_below(role: &str, ancestor: Option<&str>) -> bool {
    ancestor
        .and_then(|ancestor| role.strip_prefix(ancestor))
        .is_some_and(|rest| rest.starts_with('/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_list_guards_its_own() {
        let acls: Common = serde_json::from_str(
            r#"{"get_endpoints":[
                {"principals":{"values":["a"]},"paths":{"values":["/metrics/snapshot"]}},
                {"principals":{"type":"ANY"},"paths":{"type":"NONE"}}],
            "view_flags":[{"principals":{"type":"ANY"},"flags":{"type":"NONE"}}],
            "set_log_level":[{"principals":{"values":["a"]},"level":{"type":"ANY"}},
                {"principals":{"type":"ANY"},"level":{"type":"NONE"}}]}"#,
        )
        .unwrap();
        assert!(acls.may_get_endpoint(Some("a"), "/metrics/snapshot"));
        assert!(!acls.may_get_endpoint(Some("a"), "/files/debug"));
        assert!(!acls.may_get_endpoint(None, "/metrics/snapshot"));
        assert!(!acls.may_view_flags(Some("a")));
        assert!(acls.may_set_log_level(Some("a")));
        assert!(!acls.may_set_log_level(Some("b")));
    }

    #[test]
    fn a_slip_in_the_name_of_a_list_is_noticed() {
        let text = r#"{"permissive":false,"run_task":[],"run_tasks":[],"view_roles":[]}"#;
        assert_eq!(unknown(text).unwrap(), ["run_task"]);
        assert!(matches!(
            read::<Common>(Some("/dev/null")),
            Err(BadAcls::Empty)
        ));
    }

    #[test]
    fn without_lists_nothing_is_hidden() {
        let hides_nothing = |json: &str| {
            let acls: Common = serde_json::from_str(json).unwrap();
            acls.hides_nothing()
        };
        assert!(hides_nothing("{}"));
        assert!(!hides_nothing(r#"{"permissive":false}"#));
        let some = r#"{"view_tasks":[{"principals":{"type":"ANY"},"users":{"type":"NONE"}}]}"#;
        assert!(!hides_nothing(some));
    }
}
