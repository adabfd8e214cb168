//! Decides which framework is the job runner.
//!
//! The registry and the agents ask once, when they learn a framework's info, and keep the answer in
//! their record of the framework. The answer cannot be a field of the info, because a stored info
//! may contain whatever a scheduler has put there.

use caprock_proto::mesos::v1::FrameworkInfo;

/// The name of the runner's framework.
pub const NAME: &str = "jobs";
const ID_PREFIX: &str = "caprock-jobs-";

/// Returns the ID of the runner's framework. The number grows each time that it is torn down.
pub fn id(number: u32) -> String {
    format!("{ID_PREFIX}{number}")
}

/// Returns whether an ID is one with which the leader lets no other scheduler subscribe.
pub fn is_reserved_id(id: &str) -> bool {
    id.starts_with(ID_PREFIX)
}

/// Returns whether this is the info of the job runner.
pub fn describes(info: &FrameworkInfo) -> bool {
    has_reserved_id(info) && info.principal.is_none() && info.name == NAME
}

/// Returns whether another scheduler has taken a reserved ID, under Mesos or an earlier release.
pub fn is_impostor(info: &FrameworkInfo) -> bool {
    has_reserved_id(info) && !describes(info)
}

fn has_reserved_id(info: &FrameworkInfo) -> bool {
    info.id.as_ref().is_some_and(|id| is_reserved_id(&id.value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_id_alone_does_not_make_a_framework_the_runner() {
        for (id, name, principal, expected) in [
            (id(2), NAME, None, (true, false)),
            (id(2), NAME, Some("ben"), (false, true)),
            (id(2), "spark", None, (false, true)),
            ("other".to_owned(), NAME, None, (false, false)),
        ] {
            let info = FrameworkInfo {
                id: Some(id.into()),
                name: name.to_owned(),
                principal: principal.map(str::to_owned),
                ..FrameworkInfo::default()
            };
            assert_eq!((describes(&info), is_impostor(&info)), expected, "{info:?}");
        }
    }
}
