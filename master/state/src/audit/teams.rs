//! Stores in an audit record how a team has changed, and reads that back.

use caprock_proto::caprock::registry::change_team::Change;
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::registry::{AuditRecord, EventDetails};

use super::Kind;

const ATTRIBUTE: &str = "change";
const DELETED: &str = "deleted";

/// Returns the details of a command's record, if it changes a team.
pub(super) fn details(command: &Command) -> Option<EventDetails> {
    let Command::ChangeTeam(call) = command else {
        return None;
    };
    let change = match call.change {
        Some(Change::Create(_)) => "created",
        Some(Change::Update(_)) => "updated",
        Some(Change::PutMember(_)) => "member_added",
        Some(Change::RemoveMember(_)) => "member_removed",
        Some(Change::Delete(_)) | None => DELETED,
    };
    Some(EventDetails {
        action: "changed".to_owned(),
        attributes: [(ATTRIBUTE.to_owned(), change.to_owned())].into(),
        ..EventDetails::default()
    })
}

/// Returns whether a record is that of the deletion of this team.
pub fn is_deletion_of_team(record: &AuditRecord, team: &str) -> bool {
    let is_deletion = match &record.event {
        Some(event) => {
            record.team == team
                && event
                    .attributes
                    .get(ATTRIBUTE)
                    .is_some_and(|it| it == DELETED)
        }
        // Releases up to 0.6.0 stored only this text.
        None => record.text.strip_prefix("deleted ") == Some(team),
    };
    is_deletion && record.kind == Kind::Team.to_string()
}

#[cfg(test)]
mod tests {
    use caprock_proto::caprock::registry::ChangeTeam;

    use super::*;

    #[test]
    fn text_decides_only_in_records_of_older_releases() {
        let of = |change| {
            details(&Command::ChangeTeam(ChangeTeam {
                change,
                ..ChangeTeam::default()
            }))
        };
        let removal = Change::RemoveMember("ann".to_owned());
        for (kind, text, event, expected) in [
            ("team", "other words", of(None), true),
            ("team", "deleted shop", of(Some(removal)), false),
            ("team", "deleted shop", None, true),
            ("secret", "deleted shop", None, false),
        ] {
            let [kind, text, team] = [kind, text, "shop"].map(str::to_owned);
            let record = AuditRecord {
                kind,
                text,
                event,
                team,
                ..AuditRecord::default()
            };
            assert_eq!(is_deletion_of_team(&record, "shop"), expected, "{record:?}");
            assert!(!is_deletion_of_team(&record, "data"));
        }
    }
}
