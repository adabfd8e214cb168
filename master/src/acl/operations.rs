//! Authorizes reservations and persistent volumes.

use caprock_auth::acl::Action;
use caprock_proto::mesos::v1::Resource;
use caprock_proto::mesos::v1::offer::Operation;
use caprock_proto::mesos::v1::offer::operation::Type;

use super::Acls;

/// The permissions of one principal.
#[derive(Debug, Clone, Copy)]
pub struct Operations<'a> {
    acls: &'a Acls,
    principal: Option<&'a str>,
}

impl Acls {
    /// Returns this principal's permissions for operations on resources.
    pub fn operations<'a>(&'a self, principal: Option<&'a str>) -> Operations<'a> {
        let acls = self;
        Operations { acls, principal }
    }
}

/// Returns the role that a resource is reserved to, in either format.
fn role_of(resource: &Resource) -> &str {
    match resource.reservations.last() {
        Some(last) => last.role(),
        None => resource.role(),
    }
}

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
    fn allows(&self, action: Action, object: Option<&str>) -> bool {
        self.acls.allows(action, self.principal, object)
    }

    /// Returns whether all of these resources may be reserved for the roles that they name.
    pub fn may_reserve(&self, resources: &[Resource]) -> bool {
        let mut roles = resources.iter().map(role_of);
        roles.all(|role| self.allows(Action::ReserveResources, Some(role)))
    }

    /// Returns whether the reservations of all of these resources may be removed.
    pub fn may_unreserve(&self, resources: &[Resource]) -> bool {
        let mut reservers = resources.iter().map(reserver_of);
        reservers.all(|reserver| self.allows(Action::UnreserveResources, reserver))
    }

    /// Returns whether all of these volumes may be created.
    pub fn may_create(&self, volumes: &[Resource]) -> bool {
        let mut roles = volumes.iter().map(role_of);
        roles.all(|role| self.allows(Action::CreateVolumes, Some(role)))
    }

    /// Returns whether all of these volumes may be destroyed.
    pub fn may_destroy(&self, volumes: &[Resource]) -> bool {
        let mut creators = volumes.iter().map(creator_of);
        creators.all(|creator| self.allows(Action::DestroyVolumes, creator))
    }

    /// Returns whether the volume may grow or shrink.
    pub fn may_resize(&self, volume: &Resource) -> bool {
        self.allows(Action::ResizeVolumes, Some(role_of(volume)))
    }

    /// Returns why an operation of an ACCEPT is denied, if it is. Launches are checked elsewhere.
    pub fn refusal(&self, operation: &Operation) -> Option<String> {
        let (allowed, what) = match operation.r#type() {
            Type::Reserve => {
                let reserve = operation.reserve.as_ref();
                let allowed = reserve.is_none_or(|reserve| self.may_reserve(&reserve.resources));
                (allowed, "reserve resources")
            }
            Type::Unreserve => {
                let unreserve = operation.unreserve.as_ref();
                let may = unreserve.is_none_or(|one| self.may_unreserve(&one.resources));
                (may, "unreserve resources")
            }
            Type::Create => {
                let create = operation.create.as_ref();
                let allowed = create.is_none_or(|create| self.may_create(&create.volumes));
                (allowed, "create persistent volumes")
            }
            Type::Destroy => {
                let destroy = operation.destroy.as_ref();
                let allowed = destroy.is_none_or(|destroy| self.may_destroy(&destroy.volumes));
                (allowed, "destroy persistent volumes")
            }
            Type::GrowVolume => {
                let grow = operation.grow_volume.as_ref();
                let allowed = grow.is_none_or(|grow| self.may_resize(&grow.volume));
                (allowed, "grow a volume")
            }
            Type::ShrinkVolume => {
                let shrink = operation.shrink_volume.as_ref();
                let allowed = shrink.is_none_or(|shrink| self.may_resize(&shrink.volume));
                (allowed, "shrink a volume")
            }
            Type::Unknown
            | Type::Launch
            | Type::LaunchGroup
            | Type::CreateDisk
            | Type::DestroyDisk => (true, ""),
        };
        let principal = self.principal.unwrap_or("ANY");
        (!allowed).then(|| format!("Not authorized to {what} as '{principal}'"))
    }
}

#[cfg(test)]
mod tests {
    use caprock_model::Resources;
    use caprock_proto::mesos::v1::resource::ReservationInfo;

    use super::*;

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
        let alice = acls.operations(Some("alice"));
        assert!(alice.may_reserve(&reserved("eng", "alice")));
        assert!(!alice.may_reserve(&reserved("ops", "alice")));
        assert!(alice.may_unreserve(&reserved("ops", "bob")));
        assert!(!alice.may_unreserve(&reserved("ops", "alice")));
        assert!(
            !acls
                .operations(Some("bob"))
                .may_reserve(&reserved("eng", "bob"))
        );
        assert!(alice.may_create(&reserved("ops", "alice")), "no list");
    }
}
