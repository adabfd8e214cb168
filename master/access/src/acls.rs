//! The current rules of a master: its ACL file, its administrators, its teams and the groups of
//! people.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwap;
#[cfg(test)]
use caprock_auth::acl::Rights;
use caprock_auth::acl::{self, Action, BadAcls, Common};
use caprock_login::Callers;
use caprock_master_state::config::MasterConfig;
use caprock_master_state::published::Published;
use caprock_proto::caprock::access::ClusterRules;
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

/// The rules that the settings give. They change together, so that no request sees the
/// administrators of one configuration beside the file of another.
#[derive(Debug)]
struct Given {
    /// The ACL file, if there is one.
    file: Option<Map<String, Value>>,
    administrators: Arc<[String]>,
    /// The rules for peers outside the wide opening.
    closed: Common,
    open: Common,
}

impl Given {
    fn new(file: AclFile, administrators: Arc<[String]>) -> Self {
        let open = file.rules.with_administrators(Arc::clone(&administrators));
        let closed = if file.content.is_some() {
            open.clone()
        } else {
            let rules = serde_json::from_value::<Common>(default_file(&administrators));
            let rules = rules.expect("the binding is valid");
            rules.with_administrators(Arc::clone(&administrators))
        };
        Self {
            file: file.content,
            administrators,
            closed,
            open,
        }
    }
}

impl Default for Given {
    fn default() -> Self {
        Self::new(AclFile::default(), Arc::default())
    }
}

/// Returns the ACLs of a cluster without a file, which allow nothing except to its administrators.
fn default_file(administrators: &[String]) -> Value {
    if administrators.is_empty() {
        json!({"role_bindings": []})
    } else {
        json!({"role_bindings": [{"role": "admin", "principals": administrators}]})
    }
}

/// The ACLs of a master: its file, its administrators, and the teams in its registry. Without a
/// file, open peers may do everything, and other callers only what a team allows.
#[derive(Debug, Default, Deserialize)]
#[serde(from = "AclFile")]
pub struct Acls {
    given: ArcSwap<Given>,
    reloads: AtomicU64,
    published: Option<Arc<Published>>,
    callers: Arc<Callers>,
}

impl From<AclFile> for Acls {
    fn from(file: AclFile) -> Self {
        Self {
            given: ArcSwap::from_pointee(Given::new(file, Arc::default())),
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

    /// Applies the settings `acls` and `administrators`.
    ///
    /// # Errors
    /// Fails if the ACLs are invalid. The previous rules then stay in force.
    pub fn follow(&self, config: &MasterConfig) -> anyhow::Result<()> {
        let file = config.acls.as_deref().map(serde_json::from_str::<AclFile>);
        let file = file.transpose()?.unwrap_or_default();
        let administrators: Arc<[String]> = config.administrators_in_effect().cloned().collect();
        let before = self.given.load();
        if file.content != before.file || administrators != before.administrators {
            self.given.store(Arc::new(Given::new(file, administrators)));
            self.reloads.fetch_add(1, Ordering::SeqCst);
        }
        Ok(())
    }

    /// Returns whether the cluster has an ACL file.
    pub fn has_file(&self) -> bool {
        self.given.load().file.is_some()
    }

    /// Returns the part of an agent's rules that the ACLs and the administrators give.
    pub fn for_agents(&self) -> ClusterRules {
        let given = self.given.load();
        let file = given.file.clone().map(Value::from);
        let file = file.unwrap_or_else(|| default_file(&given.administrators));
        ClusterRules {
            acls: file.to_string(),
            are_default_acls: given.file.is_none(),
            administrators: given.administrators.to_vec(),
            ..ClusterRules::default()
        }
    }

    /// Returns how often the file or the groups have changed, which outdates cached responses.
    pub(crate) fn reloads(&self) -> u64 {
        self.reloads.load(Ordering::SeqCst) + self.callers.changes()
    }

    /// Returns the current rules for a peer that is or is not open. Keep them for one request only,
    /// because they do not follow later changes.
    pub fn rules(&self, is_open: bool) -> Common {
        let given = self.given.load();
        let file = if is_open { &given.open } else { &given.closed };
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
        let config = MasterConfig {
            administrators: vec!["ops".to_owned()],
            ..MasterConfig::default()
        };
        acls.follow(&config).unwrap();
        assert_eq!(allowed(false, Some("ops")), Action::ALL);
        assert_eq!(allowed(false, Some("vera")), [Action::UsePriorities]);
        assert_eq!(allowed(true, None), Action::ALL);
        assert!(acls.may_register_agent(Some("node-1")));
        let sent = acls.for_agents();
        assert!(sent.acls.contains("ops") && sent.are_default_acls);
    }

    #[test]
    fn file_applies_to_open_peers_and_to_all_but_the_appointed_administrators() {
        let acls = Acls::default();
        let config = MasterConfig {
            acls: Some(r#"{"permissive": false}"#.to_owned()),
            administrators: vec!["old".to_owned(), "ops".to_owned()],
            appointed: vec!["ops".to_owned(), "removed".to_owned()],
            ..MasterConfig::default()
        };
        acls.follow(&config).unwrap();
        for is_open in [true, false] {
            let runs = |who| acls.rules(is_open).allows(Action::RunTasks, who, None);
            let callers = [Some("ops"), Some("old"), Some("removed"), None];
            assert_eq!(callers.map(runs), [true, false, false, false]);
        }
        let sent = acls.for_agents();
        assert_eq!(sent.acls, r#"{"permissive":false}"#);
        assert_eq!(sent.administrators, ["ops"]);
    }

    #[test]
    fn permissive_setting_applies_if_no_entry_matches() {
        assert!(Acls::new(Some("{}")).unwrap().may_register(None, "x"));
        let strict: Acls = serde_json::from_str(r#"{"permissive": false}"#).unwrap();
        assert!(!strict.may_register(Some("alice"), "x"));
        assert!(Acls::new(Some("{\"register_frameworks\": 3}")).is_err());
    }
}
