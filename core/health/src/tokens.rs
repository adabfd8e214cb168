//! Warns about the join tokens in the templates of machines. Nothing else shows that one has
//! expired until a cloud group needs it.

use caprock_proto::caprock::admin::Validity;
use caprock_proto::caprock::registry::{IdentityRole, JoinTokenRecord};

use crate::Certificates;
use crate::upkeep::utc;

const DAY_MS: i64 = 86_400_000;

/// Returns whether a token is meant for machines that do not exist yet. The uses of a short one for
/// agents are those of a set-up that is in progress.
fn is_of_template(token: &JoinTokenRecord) -> bool {
    let is_for_machines = matches!(token.role(), IdentityRole::Agent | IdentityRole::Gateway);
    let is_lasting = token.ends_ms.saturating_sub(token.created_ms) > DAY_MS;
    token.place.is_some_and(|it| it.reusable) || (is_for_machines && is_lasting && token.uses > 1)
}

/// Describes a template's token that needs a successor. It works until `ends_ms`, or not at all if
/// its CA is retired. The warning lasts until a day after the expiry, which is no recovery.
pub(crate) fn warning(
    token: &JoinTokenRecord,
    ends_ms: Option<i64>,
    now_ms: i64,
) -> Option<String> {
    if !is_of_template(token) || now_ms.saturating_sub(token.ends_ms) > DAY_MS {
        return None;
    }
    let starts_ms = token.created_ms;
    let state = match ends_ms {
        None => "was made void by `caprock cert rotate-ca`".to_owned(),
        Some(ends_ms) if ends_ms <= now_ms => format!("expired at {}", utc(ends_ms)),
        Some(ends_ms) if Certificates::is_expiring(Validity { starts_ms, ends_ms }, now_ms) => {
            format!("expires at {}", utc(ends_ms))
        }
        Some(_) => return None,
    };
    let (id, role) = (&token.id, token.role().as_str_name().to_lowercase());
    Some(format!(
        "the join token {id} for new {role}s {state}: put a new one into their template, and run \
         `caprock token revoke {id}`"
    ))
}

#[cfg(test)]
mod tests {
    use caprock_proto::caprock::registry::QuorumPlace;

    use super::*;

    fn token(role: IdentityRole, uses: u32, days: i64) -> JoinTokenRecord {
        let place = QuorumPlace {
            reusable: uses > 1,
            ..QuorumPlace::default()
        };
        JoinTokenRecord {
            role: role.into(),
            place: (role == IdentityRole::Master).then_some(place),
            uses,
            ends_ms: days * DAY_MS,
            ..JoinTokenRecord::default()
        }
    }

    #[test]
    fn warning_begins_in_the_last_quarter_and_outlasts_the_expiry() {
        let token = token(IdentityRole::Master, 100, 8);
        for (ends, now, expected) in [
            (Some(8), 6, ""),
            (Some(8), 7, "expires at"),
            (Some(8), 9, "expired at"),
            (Some(8), 10, ""),
            (Some(5), 4, "expires at"),
            (None, 1, "rotate-ca"),
        ] {
            let ends_ms = ends.map(|days: i64| days * DAY_MS);
            let text = warning(&token, ends_ms, now * DAY_MS).unwrap_or_default();
            assert_eq!(text.is_empty(), expected.is_empty(), "{now}: {text}");
            assert!(text.contains(expected), "{now}: {text}");
        }
    }

    #[test]
    fn only_the_token_of_a_template_warns() {
        for (role, uses, days, warns) in [
            (IdentityRole::Master, 2, 1, true),
            (IdentityRole::Master, 1, 30, false),
            (IdentityRole::Agent, 100, 30, true),
            (IdentityRole::Agent, 100, 1, false),
            (IdentityRole::Agent, 1, 30, false),
            (IdentityRole::Operator, 100, 30, false),
        ] {
            let token = token(role, uses, days);
            let text = warning(&token, Some(token.ends_ms), token.ends_ms - 1);
            assert_eq!(text.is_some(), warns, "{token:?}");
        }
    }
}
