//! The current rules of a master: its ACL file or else its administrators, its teams and the groups
//! of people.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwap;
#[cfg(test)]
use caprock_auth::acl::Rights;
use caprock_auth::acl::{self, Action, BadAcls, Common};
use caprock_login::Callers;
use caprock_master_state::config::MasterConfig;
use caprock_master_state::published::Published;
use serde::Deserialize;
use serde_json::{Map, Value, json};

/// The rules of an ACL file, with the JSON that they were read from. The default is no file.
#[derive(Debug, Default, Deserialize)]
#[serde(try_from = "Map<String, Value>")]
pub struct AclFile {
    rules: Common,
    content: Option<Map<String, Value>>,
}

impl TryFrom<Map<String, Value>> for AclFile {
    type Error = serde_json::Error;

    fn try_from(content: Map<String, Value>) -> Result<Self, Self::Error> {
        let rules = serde_json::from_value(content.clone().into())?;
        let content = Some(content);
        Ok(Self { rules, content })
    }
}

/// The ACLs of a cluster without a file, which allow nothing except to its administrators.
#[derive(Debug)]
struct DefaultAcls {
    rules: Common,
    content: Value,
}

impl DefaultAcls {
    fn new(administrators: &[String]) -> Self {
        let content = if administrators.is_empty() {
            json!({"role_bindings": []})
        } else {
            json!({"role_bindings": [{"role": "admin", "principals": administrators}]})
        };
        let rules = serde_json::from_value(content.clone()).expect("the binding is valid");
        Self { rules, content }
    }
}

impl Default for DefaultAcls {
    fn default() -> Self {
        Self::new(&[])
    }
}

/// The ACLs as JSON, in the form that an agent parses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AclTexts {
    /// The ACLs for peers outside the wide opening.
    pub closed: String,
    /// The ACLs for open peers, or `None` if they may do everything.
    pub open: Option<String>,
}

/// The ACLs of a master: its file, and the teams in its registry. Without a file, open peers may do
/// everything, and other callers only what a team allows, unless they are administrators.
#[derive(Debug, Default, Deserialize)]
#[serde(from = "AclFile")]
pub struct Acls {
    file: ArcSwap<AclFile>,
    defaults: ArcSwap<DefaultAcls>,
    reloads: AtomicU64,
    published: Option<Arc<Published>>,
    callers: Arc<Callers>,
}

impl From<AclFile> for Acls {
    fn from(file: AclFile) -> Self {
        let file = ArcSwap::from_pointee(file);
        Self {
            file,
            ..Self::default()
        }
    }
}

impl Acls {
    /// Reads the ACLs that the flag names.
    pub fn new(value: Option<&str>) -> Result<Self, BadAcls> {
        acl::read(value)
    }

    /// Takes the teams from this registry.
    #[must_use]
    pub fn with_teams_of(self, published: &Arc<Published>) -> Self {
        let published = Some(Arc::clone(published));
        Self { published, ..self }
    }

    /// Takes the groups of people from their tokens.
    #[must_use]
    pub fn with_groups_of(self, callers: &Arc<Callers>) -> Self {
        let callers = Arc::clone(callers);
        Self { callers, ..self }
    }

    /// Applies the setting `acls`.
    ///
    /// # Errors
    /// Fails if the ACLs are invalid. The previous ones then stay in force.
    pub fn follow(&self, config: &MasterConfig) -> anyhow::Result<()> {
        let file = config.acls.as_deref().map(serde_json::from_str::<AclFile>);
        let file = file.transpose()?.unwrap_or_default();
        if file.content != self.file.load().content {
            self.file.store(Arc::new(file));
            self.reloads.fetch_add(1, Ordering::SeqCst);
        }
        Ok(())
    }

    /// Replaces the principals that may do everything if there is no file.
    pub fn set_administrators(&self, names: &[String]) {
        let defaults = DefaultAcls::new(names);
        if defaults.content != self.defaults.load().content {
            self.defaults.store(Arc::new(defaults));
            self.reloads.fetch_add(1, Ordering::SeqCst);
        }
    }

    /// Returns whether the cluster has an ACL file.
    pub fn has_file(&self) -> bool {
        self.file.load().content.is_some()
    }

    /// Returns the ACLs that are in effect, without teams and groups.
    pub fn for_agents(&self) -> AclTexts {
        let file = self.file.load().content.clone();
        let open = file.map(|content| Value::from(content).to_string());
        let defaults = || self.defaults.load().content.to_string();
        let closed = open.clone().unwrap_or_else(defaults);
        AclTexts { closed, open }
    }

    /// Returns how often the file or the groups have changed, which outdates cached responses.
    pub(crate) fn reloads(&self) -> u64 {
        self.reloads.load(Ordering::SeqCst) + self.callers.changes()
    }

    /// Returns the current rules for a peer that is or is not open. Keep them for one request only,
    /// because they do not follow later changes.
    pub fn rules(&self, is_open: bool) -> Common {
        let (file, defaults) = (self.file.load(), self.defaults.load());
        let file = if is_open || file.content.is_some() {
            &file.rules
        } else {
            &defaults.rules
        };
        let rules = match &self.published {
            Some(published) => file.with_teams(Arc::clone(published.registry().teams())),
            None => file.clone(),
        };
        rules.with_groups(self.callers.groups())
    }

    /// Returns the current rules for peers outside the wide opening.
    pub fn common(&self) -> Common {
        self.rules(false)
    }

    /// Returns the current rights of a principal outside the wide opening.
    #[cfg(test)]
    pub(crate) fn rights(&self, principal: Option<&str>) -> Rights {
        Rights::new(self.common(), principal)
    }

    /// Returns whether this principal may run an agent. If the ACL file has no list for this
    /// action, every agent may register, even if `permissive` is false, so that older ACL files do
    /// not lock agents out.
    pub(crate) fn may_register_agent(&self, principal: Option<&str>) -> bool {
        let (rules, action) = (self.common(), Action::RegisterAgents);
        !rules.has_list(action) || rules.allows(action, principal, None)
    }
}

#[cfg(test)]
mod tests {
    use caprock_auth::acl::Owner;
    use caprock_proto::mesos::v1::FrameworkInfo;

    use super::*;
    use crate::frameworks::may_teardown;

    impl Acls {
        fn allows(&self, action: Action, principal: Option<&str>, object: Option<&str>) -> bool {
            self.rights(principal).allows(action, object)
        }

        fn may_register(&self, principal: Option<&str>, role: &str) -> bool {
            self.allows(Action::RegisterFrameworks, principal, Some(role))
        }

        fn may_update_quota(&self, principal: Option<&str>, role: &str) -> bool {
            self.allows(Action::UpdateQuotas, principal, Some(role))
        }
    }

    fn acls() -> Acls {
        serde_json::from_str(
            r#"{"register_frameworks": [
                {"principals": {"values": ["bob"]}, "roles": {"values": ["eng/%", "qa"]}},
                {"principals": {"values": ["alice"]}, "roles": {"type": "ANY"}},
                {"principals": {"type": "ANY"}, "roles": {"type": "NONE"}}],
               "teardown_frameworks": [
                {"principals": {"values": ["alice"]}, "framework_principals": {"type": "ANY"}},
                {"principals": {"type": "ANY"}, "framework_principals": {"type": "NONE"}}]}"#,
        )
        .unwrap()
    }

    #[test]
    fn first_matching_entry_decides() {
        let acls = acls();
        assert!(acls.may_register(Some("alice"), "anything"));
        assert!(acls.may_register(Some("bob"), "qa"));
        assert!(acls.may_register(Some("bob"), "eng/night"));
        assert!(!acls.may_register(Some("bob"), "eng"));
        assert!(!acls.may_register(Some("bob"), "engine"));
        assert!(!acls.may_register(None, "qa"));
        let of_bob = FrameworkInfo {
            principal: Some("bob".to_owned()),
            ..FrameworkInfo::default()
        };
        assert!(may_teardown(&acls.rights(Some("alice")), &of_bob));
        assert!(!may_teardown(&acls.rights(Some("bob")), &of_bob));
    }

    #[test]
    fn principal_that_may_run_no_framework_may_run_no_job() {
        let acls = acls();
        let (team, user) = (None, "root");
        assert!(acls.rights(Some("bob")).may_run_job(Owner { team, user }));
        assert!(!acls.rights(Some("eve")).may_run_job(Owner { team, user }));
    }

    #[test]
    fn quotas_and_weights_have_lists_of_their_own() {
        let acls: Acls = serde_json::from_str(
            r#"{"update_quotas": [
                {"principals": {"values": ["alice"]}, "roles": {"values": ["eng"]}},
                {"principals": {"type": "ANY"}, "roles": {"type": "NONE"}}],
               "get_quotas": [{"principals": {"type": "NONE"}, "roles": {"values": ["eng"]}}],
               "view_roles": [{"principals": {"values": ["bob"]}, "roles": {"type": "NONE"}}],
               "update_weights": [{"principals": {"type": "NONE"}, "roles": {"type": "ANY"}}]}"#,
        )
        .unwrap();
        assert!(acls.may_update_quota(Some("alice"), "eng"));
        assert!(!acls.may_update_quota(Some("alice"), "ops"));
        assert!(!acls.rights(Some("alice")).sees_quota("eng"));
        assert!(acls.rights(Some("alice")).sees_quota("ops"));
        assert!(!acls.common().may_view_role(Some("bob"), "eng"));
        assert!(acls.common().may_view_role(Some("alice"), "eng"));
        assert!(!acls.allows(Action::UpdateWeights, None, Some("eng")));
    }

    #[test]
    fn without_a_file_only_administrators_and_open_peers_have_rights() {
        let acls = Acls::new(None).unwrap();
        let allowed = |is_open, principal| {
            let (rules, actions) = (acls.rules(is_open), Action::ALL.iter().copied());
            Vec::from_iter(actions.filter(|it| rules.allows(*it, principal, Some("root"))))
        };
        assert_eq!(allowed(true, None), Action::ALL);
        assert_eq!(allowed(false, Some("ops")), [Action::UsePriorities]);
        acls.set_administrators(&["ops".to_owned()]);
        assert_eq!(allowed(false, Some("ops")), Action::ALL);
        assert_eq!(allowed(false, Some("vera")), [Action::UsePriorities]);
        assert_eq!(allowed(true, None), Action::ALL);
        assert!(acls.may_register_agent(Some("node-1")));
        let texts = acls.for_agents();
        assert!(texts.closed.contains("ops") && texts.open.is_none());
    }

    #[test]
    fn file_replaces_the_administrators_and_applies_to_open_peers() {
        let acls: Acls = serde_json::from_str(r#"{"permissive": false}"#).unwrap();
        acls.set_administrators(&["ops".to_owned()]);
        for is_open in [true, false] {
            let rules = acls.rules(is_open);
            assert!(!rules.allows(Action::RunTasks, Some("ops"), None));
        }
        let texts = acls.for_agents();
        assert_eq!(texts.open, Some(texts.closed));
    }

    #[test]
    fn permissive_setting_applies_if_no_entry_matches() {
        assert!(Acls::new(Some("{}")).unwrap().may_register(None, "x"));
        let strict: Acls = serde_json::from_str(r#"{"permissive": false}"#).unwrap();
        assert!(!strict.may_register(Some("alice"), "x"));
        assert!(Acls::new(Some("{\"register_frameworks\": 3}")).is_err());
    }
}
