//! Tells the prefix of an ID from a word that only happens to begin one. IDs often start with a
//! name, so the missing task `web` must not select `web-payments.17.0.1`.

/// The length from which the beginning of a UUID is unlikely to be a host name, such as `db`.
const MIN_LENGTH: usize = 4;
/// The lengths of the first and of the inner groups of a UUID.
const FIRST_GROUP: usize = 8;
const INNER_GROUP: usize = 4;

/// Returns whether `word` is a prefix of `id` that a user would not type for another object.
pub fn is_deliberate(word: &str, id: &str, name: &str) -> bool {
    let Some(rest) = id.strip_prefix(word) else {
        return false;
    };
    let continues_name = !name.is_empty() && word.starts_with(name);
    let first_group = id.get(..FIRST_GROUP);
    let is_uuid = first_group.is_some_and(|it| it.bytes().all(|byte| byte.is_ascii_hexdigit()));
    let is_generated = is_uuid || word.contains(|letter: char| letter.is_ascii_digit());
    (continues_name || is_generated && word.len() >= MIN_LENGTH)
        && !name.contains(word)
        && !cuts_a_counter(word, rest)
}

/// Returns whether the prefix ends inside a sequence number. `web.1` and `ID-S3` name other objects
/// than `web.17` and `ID-S30`.
fn cuts_a_counter(word: &str, rest: &str) -> bool {
    let is_separator = |letter: char| !letter.is_ascii_alphanumeric();
    let typed = word.rsplit(is_separator).next().unwrap_or_default();
    let typed = typed.strip_prefix('S').unwrap_or(typed);
    let (omitted, after) = rest.split_at(rest.find(is_separator).unwrap_or(rest.len()));
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|it| it.is_ascii_digit());
    let length = typed.len() + omitted.len();
    let is_random = length >= FIRST_GROUP || length == INNER_GROUP && after.starts_with('-');
    is_number(typed) && is_number(omitted) && !is_random
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_must_not_be_another_name_or_id() {
        let agent = ("dbca3817-9481-4d4b-9704-1a107d3ef0f2-S30", "node7");
        let job = ("web2-payments.17.0.1", "web2-payments");
        let app = ("shop1_cart.3f2a9c1b-77aa", "cart.shop1");
        for (word, (id, name), expected) in [
            ("", job, false),
            ("web", job, false),
            ("web2", job, false),
            ("web2-pay", job, false),
            ("web2-payments.1", job, false),
            ("web2-payments.", job, true),
            ("web2-payments.17", job, true),
            ("web2-payments.17.0", job, true),
            ("a.1", ("a.1.0.1", "a"), true),
            ("shop", app, false),
            ("shop1", app, false),
            ("shop1_cart.3f", app, true),
            ("db", agent, false),
            ("dbca", agent, true),
            ("dbca3817-94", agent, true),
            ("dbca3817-9481-4d4b-9704-1a107d3ef0f2-S3", agent, false),
            ("1234", ("12345678-9481-S0", "node7"), true),
            ("caprock", ("caprock-jobs-1", "jobs"), false),
        ] {
            assert_eq!(is_deliberate(word, id, name), expected, "{word} of {id}");
        }
    }
}
