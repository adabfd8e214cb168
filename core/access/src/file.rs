//! The ACL file of `--acls`, which masters and agents share. Its lists follow Mesos' local
//! authorizer: the first matching entry decides (Mesos: src/authorizer/local/authorizer.cpp).

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::Action;
use super::groups::{Reach, Subject};
use super::roles::Binding;

/// Mesos' lists for features that Caprock does not have. They are accepted without a warning.
const IGNORED: [&str; 7] = [
    "create_block_disks",
    "create_mount_disks",
    "destroy_block_disks",
    "destroy_mount_disks",
    "destroy_raw_disks",
    "modify_resource_provider_configs",
    "view_resource_providers",
];

/// The parsed ACL file. An empty one allows everything.
#[derive(Debug, Default, Deserialize)]
#[serde(try_from = "Map<String, Value>")]
pub(super) struct File {
    permissive: Option<bool>,
    /// Whether the file has neither `role_bindings` nor `permissive`. It is false without a file.
    pub is_undecided: bool,
    /// The entries for each action. Empty lists are omitted.
    lists: BTreeMap<Action, Vec<Entry>>,
    bindings: Vec<Binding>,
}

#[derive(Debug)]
struct Entry {
    principals: Entity,
    objects: Entity,
}

/// The subjects or the objects of an ACL entry.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Entity {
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

/// Returns the unknown keys of a file. A misspelled action would silently allow what it should
/// deny.
pub fn unknown_keys(text: &str) -> serde_json::Result<Vec<String>> {
    let file: Map<String, Value> = serde_json::from_str(text)?;
    let is_known = |key: &str| {
        matches!(key, "permissive" | "role_bindings")
            || IGNORED.contains(&key)
            || Action::ALL.iter().any(|action| action.name() == key)
    };
    let keys = file.into_iter().map(|(key, _)| key);
    Ok(keys.filter(|key| !is_known(key)).collect())
}

/// Why the content of an ACL file is invalid.
#[derive(Debug, thiserror::Error)]
pub enum Invalid {
    #[error("{0}: {1}")]
    Value(&'static str, serde_json::Error),
    #[error("{0}, entry {1}: {2}")]
    Entry(Action, usize, Box<Invalid>),
    #[error("missing field `{0}`")]
    Missing(&'static str),
    #[error("unknown field `{0}`, expected only `principals`")]
    Unknown(String),
    #[error("role_bindings: only the role 'submitter' takes 'users'")]
    UsersOfOtherRole,
}

/// Removes and parses one field of a JSON object.
fn take<T: DeserializeOwned>(
    object: &mut Map<String, Value>,
    key: &'static str,
) -> Result<Option<T>, Invalid> {
    let value = object.remove(key).unwrap_or_default();
    serde_json::from_value(value).map_err(|error| Invalid::Value(key, error))
}

impl TryFrom<Map<String, Value>> for File {
    type Error = Invalid;

    fn try_from(mut file: Map<String, Value>) -> Result<Self, Invalid> {
        let mut lists = BTreeMap::new();
        for &action in Action::ALL {
            let entries: Option<Vec<Map<String, Value>>> = take(&mut file, action.name())?;
            let entries = entries.into_iter().flatten().zip(1..);
            let entries = entries.map(|(entry, number): (_, usize)| {
                Entry::parse(action, entry)
                    .map_err(|error| Invalid::Entry(action, number, Box::new(error)))
            });
            let entries = entries.collect::<Result<Vec<_>, _>>()?;
            if !entries.is_empty() {
                lists.insert(action, entries);
            }
        }
        // An empty list counts too, or removing the last binding would allow everything.
        let implied = file.contains_key("role_bindings").then_some(false);
        let bindings: Vec<Binding> = take(&mut file, "role_bindings")?.unwrap_or_default();
        bindings.iter().try_for_each(Binding::validate)?;
        let permissive = take(&mut file, "permissive")?.or(implied);
        Ok(Self {
            permissive,
            is_undecided: permissive.is_none(),
            lists,
            bindings,
        })
    }
}

impl Entry {
    fn parse(action: Action, mut entry: Map<String, Value>) -> Result<Self, Invalid> {
        let mut side = |key| -> Result<Entity, Invalid> {
            take(&mut entry, key)?.ok_or(Invalid::Missing(key))
        };
        let principals = side("principals")?;
        let objects = match action.objects() {
            Some(key) => side(key)?,
            None => Entity {
                r#type: EntityType::Any,
                values: Vec::new(),
            },
        };
        // An object on such an entry would look like a restriction and have no effect.
        if let (None, Some(key)) = (action.objects(), entry.keys().next()) {
            return Err(Invalid::Unknown(key.clone()));
        }
        Ok(Self {
            principals,
            objects,
        })
    }
}

impl File {
    /// Returns whether a principal may perform an action on an object. `None` is the anonymous
    /// principal, or an object that only the types `ANY` and `NONE` match.
    pub fn allows(&self, action: Action, principal: Subject<'_>, object: Option<&str>) -> bool {
        match principal.reach {
            Reach::Nothing => return false,
            Reach::Everything => return true,
            Reach::Entries | Reach::Default => {}
        }
        let mut bindings = self.bindings.iter();
        if bindings.any(|binding| binding.allows(action, principal, object)) {
            return true;
        }
        let matching = self
            .list(action)
            .iter()
            .find(|entry| entry.principals.names(principal) && entry.objects.matches(object));
        match matching {
            Some(entry) => entry.principals.allows(principal.name) && entry.objects.allows(object),
            // An ACL file that does not mention secrets must not grant everyone access to them.
            None if matches!(action, Action::UseSecrets | Action::ManageSecrets)
                && !self.has_list(action) =>
            {
                self.is_unrestricted(principal)
            }
            // Priorities are older than this action, and files without it must keep working.
            None if action == Action::UsePriorities && !self.has_list(action) => true,
            None if action.objects().is_some() => self.is_permissive_for(principal),
            None => self.allows_unlisted_administration(action, principal),
        }
    }

    /// Decides on an administrative action that no entry matches. Mesos has no such actions, so ACL
    /// files written for Mesos do not mention them. Administrators in those files must keep their
    /// access, but restricted principals must not bypass their restrictions with a token or a
    /// snapshot.
    fn allows_unlisted_administration(&self, action: Action, principal: Subject<'_>) -> bool {
        // An omission must not make every login an administrator. An anonymous caller comes from
        // the wide opening, where it could also join as a master.
        let is_by_omission = self.is_undecided && principal.name.is_some();
        if self.mentions(action) || is_by_omission {
            return false;
        }
        let is_harmless = match action {
            Action::ManageTokens | Action::ManageTeams => false,
            Action::SaveSnapshots => self.may_view_everything(principal),
            _ => self.is_permissive_for(principal),
        };
        is_harmless || self.is_unrestricted(principal)
    }

    /// Returns whether the principal may run and see tasks as every user, and no list denies it
    /// anything.
    fn is_unrestricted(&self, principal: Subject<'_>) -> bool {
        let listed = self.lists.keys().copied();
        let mut actions = listed.chain([Action::RunTasks, Action::ViewTasks]);
        actions.all(|action| action == Action::RegisterAgents || self.allows_all(action, principal))
    }

    /// Returns whether the principal may perform the action on every object.
    pub fn allows_all(&self, action: Action, principal: Subject<'_>) -> bool {
        self.objects(action)
            .all(|object| self.allows(action, principal, object))
    }

    /// Returns whether the action's list lets the principal perform it on at least one object.
    pub fn allows_some(&self, action: Action, principal: Subject<'_>) -> bool {
        self.objects(action)
            .any(|object| self.allows(action, principal, object))
    }

    /// Returns the operating system users that `run_tasks` and the role bindings name.
    pub fn named_users(&self) -> impl Iterator<Item = &str> {
        let bound = self.bindings.iter().flat_map(Binding::users);
        let listed = self.objects(Action::RunTasks).flatten();
        bound.map(String::as_str).chain(listed)
    }

    /// Returns whether the principal has the role `monitor`.
    pub fn is_monitor(&self, principal: Subject<'_>) -> bool {
        let mut bindings = self.bindings.iter();
        bindings.any(|it| it.is_monitor() && it.names(principal))
    }

    /// Returns whether the file has entries for the action.
    pub fn has_list(&self, action: Action) -> bool {
        self.lists.contains_key(&action)
    }

    /// Returns whether the file specifies who may perform the action, by a list or by roles.
    pub fn mentions(&self, action: Action) -> bool {
        self.has_list(action) || !self.bindings.is_empty()
    }

    /// Returns every object that the action's list names, and `None` for all others.
    pub fn objects(&self, action: Action) -> impl Iterator<Item = Option<&str>> {
        let named = self.list(action).iter();
        let named = named.flat_map(|entry| &entry.objects.values);
        std::iter::once(None).chain(named.map(|name| Some(name.as_str())))
    }

    fn list(&self, action: Action) -> &[Entry] {
        self.lists.get(&action).map_or(&[], Vec::as_slice)
    }

    /// Returns whether a role or an entry that allows something lists the principal or its group.
    pub fn names(&self, principal: Subject<'_>) -> bool {
        let lists = |entry: &Entry| {
            entry.objects.r#type != EntityType::None
                && entry.principals.r#type == EntityType::Some
                && entry.principals.names(principal)
        };
        self.bindings.iter().any(|it| it.names(principal))
            || self.lists.values().flatten().any(lists)
    }

    fn is_permissive_for(&self, principal: Subject<'_>) -> bool {
        principal.reach == Reach::Default && self.is_permissive()
    }

    fn is_permissive(&self) -> bool {
        self.permissive.unwrap_or(true)
    }

    /// Returns whether every principal may see all frameworks, tasks and executors.
    pub fn hides_nothing(&self) -> bool {
        let actions = [
            Action::ViewFrameworks,
            Action::ViewTasks,
            Action::ViewExecutors,
        ];
        self.is_permissive() && !actions.into_iter().any(|action| self.has_list(action))
    }

    /// Returns whether no role, framework or task is hidden from this principal.
    fn may_view_everything(&self, principal: Subject<'_>) -> bool {
        [Action::ViewRoles, Action::ViewFrameworks, Action::ViewTasks]
            .into_iter()
            .all(|action| self.allows_all(action, principal))
    }
}

impl Entity {
    fn names(&self, principal: Subject<'_>) -> bool {
        self.r#type != EntityType::Some || principal.is_in(&self.values)
    }

    fn matches(&self, wanted: Option<&str>) -> bool {
        match (self.r#type, wanted) {
            (EntityType::Any | EntityType::None, _) => true,
            (EntityType::Some, None) => false,
            (EntityType::Some, Some(wanted)) => self
                .values
                .iter()
                .any(|value| value == wanted || is_below(wanted, value.strip_suffix("/%"))),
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

pub(super) fn is_below(role: &str, ancestor: Option<&str>) -> bool {
    ancestor
        .and_then(|ancestor| role.strip_prefix(ancestor))
        .is_some_and(|rest| rest.starts_with('/'))
}
