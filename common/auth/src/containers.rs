//! Authorizes the use of containers and sandboxes by their stored owners. An agent and the masters'
//! proxy find the owners in their own state, and both decide here.

use std::collections::BTreeSet;

use caprock_http::{Reply, reply};
use caprock_model::disk_usage::Entry;
use caprock_model::owner::RunOwner;
use caprock_proto::mesos::v1::agent::Call;
use caprock_proto::mesos::v1::agent::call::Type;
use caprock_proto::mesos::v1::{CommandInfo, ContainerId};
use http::StatusCode;

use crate::acl::{Action, Common, Owner};
use crate::policy::Denied;

/// Why a container or a sandbox may not be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Forbidden {
    #[error(transparent)]
    Denied(#[from] Denied),
    #[error(
        "{0}. The owner of this container or sandbox is not known, so the action is needed for \
         every user"
    )]
    UnknownOwner(Denied),
    #[error(
        "the command would run as the user '{user}', which is not a user of the team '{team}'; ask \
         an administrator to add it with 'caprock team update {team} --users'"
    )]
    ForeignUser { team: String, user: String },
}

impl From<Forbidden> for Box<Reply> {
    fn from(forbidden: Forbidden) -> Self {
        Box::new(reply::text(StatusCode::FORBIDDEN, forbidden.to_string()))
    }
}

/// What is known about the holder of a container or a sandbox.
#[derive(Debug, Clone, Default)]
pub struct Holder {
    /// Empty if unknown. There can be several, because a framework may reuse an executor's ID.
    pub owners: BTreeSet<RunOwner>,
    /// The users of a pod's tasks, which a command inside them inherits instead of the owner's.
    pub task_users: BTreeSet<String>,
    /// Whether the container is known to belong to no executor.
    pub is_standalone: bool,
}

impl FromIterator<RunOwner> for Holder {
    fn from_iter<I: IntoIterator<Item = RunOwner>>(owners: I) -> Self {
        Self {
            owners: owners.into_iter().collect(),
            ..Self::default()
        }
    }
}

impl Holder {
    /// Checks that an action is allowed for every owner.
    ///
    /// # Errors
    /// Names what is missing.
    pub fn check(
        &self,
        acls: &Common,
        action: Action,
        principal: Option<&str>,
    ) -> Result<(), Forbidden> {
        if self.owners.is_empty() && !acls.allows_all(action, principal) {
            return Err(Forbidden::UnknownOwner(Denied::new(principal, action)));
        }
        let mut owners = self.owners.iter().map(owner_of);
        match owners.find(|owner| !acls.allows_on(action, principal, *owner)) {
            Some(owner) => Err(Denied::in_team(principal, action, owner.team).into()),
            None => Ok(()),
        }
    }

    /// Checks the users that a new command may run as. A session, and any command inside an image,
    /// keeps the user of its parent, so naming another does not replace the check of that one.
    fn check_start(
        &self,
        acls: &Common,
        action: Action,
        principal: Option<&str>,
        named: Option<&str>,
    ) -> Result<(), Forbidden> {
        if self.owners.is_empty() {
            return self.check(acls, action, principal);
        }
        for Owner { team, user } in self.owners.iter().map(owner_of) {
            let inherited = self.task_users.iter().map(String::as_str);
            let inherited = inherited.chain(self.task_users.is_empty().then_some(user));
            let is_allowed = |user| acls.allows_start(action, principal, Owner { team, user });
            let Some(user) = inherited.chain(named).find(|user| !is_allowed(user)) else {
                continue;
            };
            // A member lacks nothing but the user.
            return Err(
                match acls.allows_on(action, principal, Owner { team, user }) {
                    true => Forbidden::ForeignUser {
                        team: team.unwrap_or(caprock_model::team::DEFAULT).to_owned(),
                        user: user.to_owned(),
                    },
                    false => Denied::in_team(principal, action, team).into(),
                },
            );
        }
        Ok(())
    }
}

/// Borrows a stored owner in the form that the ACLs take.
pub fn owner_of(owner: &RunOwner) -> Owner<'_> {
    let (team, user) = (owner.team.as_deref(), owner.user.as_str());
    Owner { team, user }
}

/// Returns whether a principal may see the name and the owner of a sandbox or a volume on a disk.
pub fn sees_disk_entry(acls: &Common, principal: Option<&str>, entry: &Entry) -> bool {
    match &entry.role {
        Some(role) => acls.may_view_role(principal, role),
        None => Holder::from_iter(entry.owner())
            .check(acls, Action::ViewContainers, principal)
            .is_ok(),
    }
}

/// Returns the IDs of a container and its ancestors, from the outermost to the innermost.
pub fn lineage(container: &ContainerId) -> Vec<&str> {
    let ids = std::iter::successors(Some(container), |id| id.parent.as_deref());
    let mut ids: Vec<&str> = ids.map(|id| id.value.as_str()).collect();
    ids.reverse();
    ids
}

/// Returns whether a call starts a session with a terminal.
pub fn opens_terminal(call: &Call) -> bool {
    let launch = call.launch_nested_container_session.as_ref();
    let terminal = launch.and_then(|it| it.container.as_ref()?.tty_info.as_ref());
    call.r#type() == Type::LaunchNestedContainerSession && terminal.is_some()
}

/// What can be done with a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verb {
    Launch,
    LaunchSession,
    Kill,
    Wait,
    Remove,
    AttachInput,
    AttachOutput,
    View,
}

impl Verb {
    fn of_nested(self) -> Action {
        match self {
            Self::Launch => Action::LaunchNestedUnderParent,
            Self::LaunchSession => Action::LaunchSessionsUnderParent,
            Self::Kill => Action::KillNestedContainers,
            Self::Wait => Action::WaitNestedContainers,
            Self::Remove => Action::RemoveNestedContainers,
            Self::AttachInput => Action::AttachContainersInput,
            Self::AttachOutput => Action::AttachContainersOutput,
            Self::View => Action::ViewContainers,
        }
    }

    fn of_standalone(self) -> Option<Action> {
        match self {
            Self::Launch | Self::LaunchSession => Some(Action::LaunchStandaloneContainers),
            Self::Kill => Some(Action::KillStandaloneContainers),
            Self::Wait => Some(Action::WaitStandaloneContainers),
            Self::Remove => Some(Action::RemoveStandaloneContainers),
            Self::View => Some(Action::ViewStandaloneContainers),
            Self::AttachInput | Self::AttachOutput => None,
        }
    }
}

/// One use of a container.
#[derive(Debug, Clone, Copy)]
pub struct ContainerUse<'a> {
    pub verb: Verb,
    /// `None` if the call lacks its payload.
    pub container: Option<&'a ContainerId>,
    /// The command that the call launches.
    pub command: Option<&'a CommandInfo>,
}

impl<'a> ContainerUse<'a> {
    pub fn new(verb: Verb, container: Option<&'a ContainerId>) -> Self {
        Self {
            verb,
            container,
            command: None,
        }
    }

    /// Returns what a call of the agent API does with a container. It reads only the field of the
    /// call's type, because a call may also carry the fields of others.
    pub fn of(call: &'a Call) -> Option<Self> {
        macro_rules! of {
            ($verb:ident, $field:ident) => {
                Self::new(Verb::$verb, call.$field.as_ref().map(|it| &it.container_id))
            };
            ($verb:ident, $field:ident, command) => {
                Self {
                    command: call.$field.as_ref().and_then(|it| it.command.as_ref()),
                    ..of!($verb, $field)
                }
            };
        }
        Some(match call.r#type() {
            Type::LaunchContainer => of!(Launch, launch_container, command),
            Type::LaunchNestedContainer => of!(Launch, launch_nested_container, command),
            Type::LaunchNestedContainerSession => {
                of!(LaunchSession, launch_nested_container_session, command)
            }
            Type::WaitContainer => of!(Wait, wait_container),
            Type::WaitNestedContainer => of!(Wait, wait_nested_container),
            Type::KillContainer => of!(Kill, kill_container),
            Type::KillNestedContainer => of!(Kill, kill_nested_container),
            // Setting too low a limit kills the container.
            Type::UpdateContainerMemoryLimit => of!(Kill, update_container_memory_limit),
            Type::RemoveContainer => of!(Remove, remove_container),
            Type::RemoveNestedContainer => of!(Remove, remove_nested_container),
            Type::AttachContainerOutput => of!(AttachOutput, attach_container_output),
            _ => return None,
        })
    }

    /// Checks this use of a container. One whose holder is unknown may also be standalone.
    ///
    /// # Errors
    /// Names what is missing.
    pub fn check(
        &self,
        acls: &Common,
        principal: Option<&str>,
        holder: &Holder,
    ) -> Result<(), Forbidden> {
        let named = self.command.and_then(|command| command.user.as_deref());
        match self.verb.of_standalone() {
            Some(action) if holder.is_standalone => {
                return match acls.allows(action, principal, named) {
                    true => Ok(()),
                    false => Err(Denied::new(principal, action).into()),
                };
            }
            Some(action) if holder.owners.is_empty() => holder.check(acls, action, principal)?,
            _ => {}
        }
        holder.check(acls, self.verb.of_nested(), principal)?;
        let as_user = match self.verb {
            Verb::Launch => Action::LaunchNestedAsUser,
            Verb::LaunchSession => Action::LaunchSessionsAsUser,
            _ => return Ok(()),
        };
        holder.check_start(acls, as_user, principal, named)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use caprock_model::team::{Permissions, Team, Teams};

    use super::*;

    fn held(owner: &str) -> Holder {
        RunOwner::parse(owner).into_iter().collect()
    }

    fn standalone() -> Holder {
        Holder {
            is_standalone: true,
            ..Holder::default()
        }
    }

    /// Returns the message with which `ann` is refused, or an empty one.
    fn refusal(acls: &Common, verb: Verb, holder: &Holder, user: Option<&str>) -> String {
        let command = CommandInfo {
            user: user.map(str::to_owned),
            ..CommandInfo::default()
        };
        let mut usage = ContainerUse::new(verb, None);
        usage.command = Some(&command);
        let refused = usage.check(acls, Some("ann"), holder).err();
        refused.map(|it| it.to_string()).unwrap_or_default()
    }

    #[test]
    fn launch_is_authorized_for_the_parent_user_and_the_command_user() {
        let acls: Common = serde_json::from_str(
            r#"{"launch_nested_containers_as_user": [
                {"principals": {"type": "ANY"}, "users": {"values": ["web", "db"]}},
                {"principals": {"type": "ANY"}, "users": {"type": "NONE"}}],
               "launch_nested_containers_under_parent_with_user": [
                {"principals": {"values": ["ann"]}, "users": {"values": ["web", "root"]}},
                {"principals": {"type": "ANY"}, "users": {"type": "NONE"}}],
               "kill_standalone_containers": [
                {"principals": {"type": "ANY"}, "users": {"type": "NONE"}}]}"#,
        )
        .unwrap();
        let may = |verb, holder: Holder, user| refusal(&acls, verb, &holder, user).is_empty();
        assert!(may(Verb::Launch, held("default:web"), None));
        assert!(may(Verb::Launch, held("default:web"), Some("db")));
        assert!(!may(Verb::Launch, held("default:web"), Some("root")));
        assert!(!may(Verb::Launch, held("default:root"), Some("web")));
        assert!(!may(Verb::Launch, held("default:db"), None));
        assert!(may(Verb::Kill, held("default:web"), None));
        assert!(!may(Verb::Kill, standalone(), None));
        assert!(!may(Verb::Kill, Holder::default(), None));
        assert!(may(Verb::Launch, standalone(), Some("root")));
    }

    #[test]
    fn member_enters_only_containers_of_its_team_and_only_as_its_users() {
        let mut teams = Teams::default();
        for name in ["shop", "default"] {
            let team = Team {
                name: name.to_owned(),
                users: vec!["www".to_owned()],
                members: [("ann".to_owned(), Permissions::Submitter)].into(),
                ..Team::default()
            };
            teams.insert(&team.to_record());
        }
        let closed: Common = serde_json::from_str(r#"{"permissive": false}"#).unwrap();
        let acls = closed.with_teams(Arc::new(teams));
        let exec = |holder: Holder| refusal(&acls, Verb::LaunchSession, &holder, Some("www"));
        assert_eq!(exec(held("shop:www")), "");
        assert!(exec(held("blog:www")).contains("caprock team add blog ann"));
        assert!(exec(held("shop:root")).contains("as the user 'root'"));
        let mut pod = held("shop:www");
        pod.task_users.insert("root".to_owned());
        assert!(exec(pod).contains("as the user 'root'"));
        for holder in [standalone(), Holder::default()] {
            assert!(refusal(&acls, Verb::AttachOutput, &holder, None).contains("every user"));
        }
    }
}
