//! The lines of `caprock quorum status` that give the state of an upgrade, and its next step.

use caprock_proto::caprock::admin::LogRevision;
use serde::Serialize;

use super::MemberRow;

/// A member's [`LogRevision`] in the JSON output.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Revisions {
    current: u32,
    committed: bool,
    supported: u32,
    pinned: Option<u32>,
}

impl From<LogRevision> for Revisions {
    fn from(it: LogRevision) -> Self {
        Self {
            current: it.current,
            committed: it.committed,
            supported: it.supported,
            pinned: it.pinned,
        }
    }
}

/// Returns the lines, unless there is no leader or no member reports a revision.
pub(super) fn summary(rows: &[MemberRow]) -> Option<String> {
    let leader = rows.iter().find(|row| row.serving)?;
    let members = || rows.iter().filter(|row| row.voter.is_some());
    let reports = || members().filter_map(|row| row.log_revision);
    let current = leader.log_revision.or_else(|| reports().next())?.current;
    let newest = reports().map(|it| it.supported).max()?;
    let named = |matches: &dyn Fn(&MemberRow) -> bool| {
        let ids = members().filter(|row| matches(row));
        names(ids.filter_map(|row| row.member_id))
    };
    let pinned = named(&|row| {
        let pin = row.log_revision.and_then(|it| it.pinned);
        pin.is_some_and(|pin| pin < newest)
    });
    let old = named(&|row| {
        row.version.is_some() && row.log_revision.is_none_or(|it| it.supported < newest)
    });
    let down = named(&|row| row.version.is_none());

    if current >= newest {
        let step = match (old, pinned) {
            (Some(old), _) => format!("Next step: upgrade or remove {old}.\n"),
            (None, Some(pinned)) => format!(
                "Next step: remove --pin-revision from {pinned}; it cannot lower the revision.\n"
            ),
            (None, None) => String::new(),
        };
        return Some(format!(
            "Log revision: {current} (final; masters without it cannot start or join)\n{step}"
        ));
    }
    let state = match &pinned {
        Some(pinned) => format!("pinned by {pinned}"),
        None => "upgrade in progress".to_owned(),
    };
    let step = match (old, pinned, down) {
        (Some(old), Some(_), _) => format!(
            "upgrade {old} with --pin-revision {current}, or return the others to the old release"
        ),
        (Some(old), None, _) => {
            format!("upgrade {old}. That cannot be undone, unless you set --pin-revision {current}")
        }
        (None, Some(pinned), _) => format!(
            "to finish the upgrade, restart {pinned} without --pin-revision. To go back, restart \
             one master at a time with the old release"
        ),
        (None, None, Some(down)) => {
            format!("start or remove {down}; the revision rises only when all members respond")
        }
        (None, None, None) => format!("none; revision {newest} is about to be committed"),
    };
    Some(format!(
        "Log revision: {current} of {newest} ({state}; a downgrade is still possible)\n\
         Next step: {step}.\n"
    ))
}

fn names(ids: impl Iterator<Item = u64>) -> Option<String> {
    let ids: Vec<String> = ids.map(|id| id.to_string()).collect();
    match &ids[..] {
        [] => None,
        [only] => Some(format!("member {only}")),
        all => Some(format!("members {}", all.join(", "))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Describes a cluster whose first member leads.
    fn shown(current: u32, members: &str) -> Option<String> {
        let row = |(id, kind): (u64, &str)| MemberRow {
            member_id: Some(id),
            voter: Some(true),
            serving: id == 1,
            version: (kind != "down").then(String::new),
            log_revision: matches!(kind, "new" | "pinned").then_some(Revisions {
                current,
                committed: current == 9,
                supported: 9,
                pinned: (kind == "pinned").then_some(8),
            }),
            ..MemberRow::default()
        };
        summary(&(1..).zip(members.split(' ')).map(row).collect::<Vec<_>>())
    }

    #[test]
    fn each_state_of_an_upgrade_names_its_next_step() {
        assert_eq!(shown(8, "old old down"), None);
        for (current, members, expected) in [
            (8, "old new old", "upgrade members 1, 3. That cannot be"),
            (8, "old pinned new", "upgrade member 1 with --pin"),
            (8, "new pinned pinned", "restart members 2, 3 without"),
            (8, "new new down", "start or remove member 3"),
            (8, "new new new", "9 is about to be committed"),
            (9, "new new down", "9 (final;"),
            (9, "new pinned new", "from member 2; it cannot lower"),
            (9, "new new old", "upgrade or remove member 3"),
        ] {
            let text = shown(current, members).unwrap();
            assert!(text.contains(expected), "{members}: {text}");
        }
    }
}
