//! Authorizes reservations and persistent volumes.

use caprock_auth::acl::{Action, Rights};
use caprock_auth::policy::Denied;
use caprock_proto::mesos::v1::Resource;
use caprock_proto::mesos::v1::offer::Operation;
use caprock_proto::mesos::v1::offer::operation::Type;

use crate::owners::{role_of, team_of_resource};

/// The permissions of one principal for operations on resources.
#[derive(Debug)]
pub(crate) struct Operations<'a>(pub &'a Rights);

fn reserver_of(resource: &Resource) -> Option<&str> {
    let last = resource
        .reservations
        .last()
        .or(resource.reservation.as_ref());
    last.and_then(|info| info.principal.as_deref())
}

fn creator_of(resource: &Resource) -> Option<&str> {
    let disk = resource.disk.as_ref()?;
    disk.persistence.as_ref()?.principal.as_deref()
}

impl Operations<'_> {
    /// Checks an action for each resource. `object` returns what the action's list names.
    fn check(
        &self,
        action: Action,
        resources: &[Resource],
        object: fn(&Resource) -> Option<&str>,
    ) -> Result<(), Denied> {
        resources.iter().try_for_each(|resource| {
            let team = team_of_resource(self.0.teams(), resource);
            // A volume's ID must not make it look like one of another team than its role's.
            let of_role = self.0.teams().of_role(role_of(resource));
            let is_new = matches!(action, Action::ReserveResources | Action::CreateVolumes);
            let allows = |team| self.0.allows_in(action, team, object(resource));
            let mut teams = [team].into_iter().chain(is_new.then_some(of_role));
            match teams.find(|team| !allows(*team)) {
                Some(team) => Err(self.0.denial(action, team).into()),
                None => Ok(()),
            }
        })
    }

    /// Checks that offered resources may be reserved for the roles that they name.
    fn reserve(&self, resources: &[Resource]) -> Result<(), Denied> {
        self.check(Action::ReserveResources, resources, |it| Some(role_of(it)))
    }

    /// Checks a reservation without an offer. No quota limits it, so a membership is not enough.
    pub fn reserve_as_operator(&self, resources: &[Resource]) -> Result<(), Denied> {
        let action = Action::ReserveResources;
        let mut roles = resources.iter().map(role_of);
        let is_allowed = roles.all(|role| {
            let team = self.0.teams().of_role(role);
            (self.0.rules()).file_allows(action, self.0.principal(), team, Some(role))
        });
        is_allowed
            .then_some(())
            .ok_or_else(|| self.0.denial(action, None).into())
    }

    pub fn unreserve(&self, resources: &[Resource]) -> Result<(), Denied> {
        self.check(Action::UnreserveResources, resources, reserver_of)
    }

    pub fn create(&self, volumes: &[Resource]) -> Result<(), Denied> {
        self.check(Action::CreateVolumes, volumes, |it| Some(role_of(it)))
    }

    pub fn destroy(&self, volumes: &[Resource]) -> Result<(), Denied> {
        self.check(Action::DestroyVolumes, volumes, creator_of)
    }

    pub fn resize(&self, volume: &Resource) -> Result<(), Denied> {
        let volumes = std::slice::from_ref(volume);
        self.check(Action::ResizeVolumes, volumes, |it| Some(role_of(it)))
    }

    /// Returns why an operation of an ACCEPT is denied, if it is. Launches are checked elsewhere.
    pub fn refusal(&self, operation: &Operation) -> Option<String> {
        let (allowed, what) = match operation.r#type() {
            Type::Reserve => {
                let reserve = operation.reserve.as_ref();
                let allowed =
                    reserve.is_none_or(|reserve| self.reserve(&reserve.resources).is_ok());
                (allowed, "reserve resources")
            }
            Type::Unreserve => {
                let unreserve = operation.unreserve.as_ref();
                let may = unreserve.is_none_or(|one| self.unreserve(&one.resources).is_ok());
                (may, "unreserve resources")
            }
            Type::Create => {
                let create = operation.create.as_ref();
                let allowed = create.is_none_or(|create| self.create(&create.volumes).is_ok());
                (allowed, "create persistent volumes")
            }
            Type::Destroy => {
                let destroy = operation.destroy.as_ref();
                let allowed = destroy.is_none_or(|destroy| self.destroy(&destroy.volumes).is_ok());
                (allowed, "destroy persistent volumes")
            }
            Type::GrowVolume => {
                let grow = operation.grow_volume.as_ref();
                let allowed = grow.is_none_or(|grow| self.resize(&grow.volume).is_ok());
                (allowed, "grow a volume")
            }
            Type::ShrinkVolume => {
                let shrink = operation.shrink_volume.as_ref();
                let allowed = shrink.is_none_or(|shrink| self.resize(&shrink.volume).is_ok());
                (allowed, "shrink a volume")
            }
            Type::Unknown
            | Type::Launch
            | Type::LaunchGroup
            | Type::CreateDisk
            | Type::DestroyDisk => (true, ""),
        };
        let principal = self.0.principal().unwrap_or("ANY");
        (!allowed).then(|| format!("Not authorized to {what} as '{principal}'"))
    }
}

#[cfg(test)]
mod tests {
    use caprock_model::Resources;
    use caprock_proto::mesos::v1::resource::ReservationInfo;

    use super::*;
    use crate::Acls;

    fn reserved(role: &str, principal: &str) -> Vec<Resource> {
        let mut resources = Resources::parse("cpus:1", "*").unwrap().to_protos();
        resources[0].reservations = vec![ReservationInfo {
            role: Some(role.into()),
            principal: Some(principal.into()),
            ..ReservationInfo::default()
        }];
        resources
    }

    #[test]
    fn roles_and_principals_are_matched() {
        let acls: Acls = serde_json::from_str(
            r#"{"reserve_resources": [
                {"principals": {"values": ["alice"]}, "roles": {"values": ["eng"]}},
                {"principals": {"type": "ANY"}, "roles": {"type": "NONE"}}],
               "unreserve_resources": [
                {"principals": {"values": ["alice"]}, "reserver_principals": {"values": ["bob"]}},
                {"principals": {"type": "ANY"}, "reserver_principals": {"type": "NONE"}}]}"#,
        )
        .unwrap();
        let [alice, bob] = ["alice", "bob"].map(|it| acls.rights(Some(it)));
        let alice = Operations(&alice);
        assert!(alice.reserve(&reserved("eng", "alice")).is_ok());
        assert!(alice.reserve(&reserved("ops", "alice")).is_err());
        assert!(alice.unreserve(&reserved("ops", "bob")).is_ok());
        assert!(alice.unreserve(&reserved("ops", "alice")).is_err());
        assert!(Operations(&bob).reserve(&reserved("eng", "bob")).is_err());
        assert!(alice.create(&reserved("ops", "alice")).is_ok(), "no list");
    }
}
