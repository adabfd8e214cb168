//! Placement constraints such as `rack == r1, r2` and `hostname != db-*`.

use std::borrow::Cow;

use caprock_proto::mesos::v1::{AgentInfo, Attribute};

/// Stands for any attribute. It finds the features of Slurm, which have values but no names.
const ANY_ATTRIBUTE: &str = "*";
/// The attribute that `#SBATCH --partition` selects. Partitions overlap, so it may be a set.
pub const PARTITION: &str = "partition";

/// A condition on one attribute of an agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Constraint {
    attribute: String,
    negated: bool,
    patterns: Vec<String>,
}

/// A constraint that cannot be parsed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid constraint '{0}': expected 'ATTRIBUTE == VALUE' or 'ATTRIBUTE != VALUE', such as \
     'rack == r1, r2' or 'hostname != db-*'; write * for a space in a value"
)]
pub(crate) struct InvalidConstraint(String);

impl Constraint {
    pub fn parse(text: &str) -> Result<Self, InvalidConstraint> {
        let invalid = || InvalidConstraint(text.to_owned());
        let (attribute, values, negated) = match (text.split_once("!="), text.split_once("==")) {
            (Some((attribute, values)), None) => (attribute, values, true),
            (None, Some((attribute, values))) => (attribute, values, false),
            _ => return Err(invalid()),
        };
        let attribute = attribute.trim().to_owned();
        let patterns = values.split(',').map(|value| value.trim().to_owned());
        let patterns: Vec<String> = patterns.collect();
        // Quotes, lists and operators of other schedulers would otherwise silently match nothing.
        let is_special = |c: char| c.is_whitespace() || "='\"[]{}|&".contains(c);
        let is_bad = |word: &String| word.is_empty() || word.contains(is_special);
        if is_bad(&attribute) || patterns.iter().any(is_bad) {
            return Err(invalid());
        }
        Ok(Self {
            attribute,
            negated,
            patterns,
        })
    }

    /// Returns whether an agent satisfies the constraint. An agent without the attribute
    /// matches only `!=`.
    pub fn matches(&self, agent: &AgentInfo) -> bool {
        let is_match = |value: &str| self.patterns.iter().any(|pattern| glob(pattern, value));
        let is_number = |value: &str| self.patterns.iter().any(|it| is_same_number(it, value));
        let has = |name: &str| {
            let mut values = values(agent, name);
            values.any(|it| is_match(&it) || (is_number(&it) && has_lost_spelling(agent, name)))
        };
        let found = match self.is_for_any_attribute() {
            true => agent.attributes.iter().any(|it| {
                let mut items = it.set.iter().flat_map(|set| &set.item);
                has(&it.name) || items.any(|item| is_match(item))
            }),
            false => has(&self.attribute),
        };
        found != self.negated
    }

    pub fn is_for_any_attribute(&self) -> bool {
        self.attribute == ANY_ATTRIBUTE
    }
}

/// All constraints of a job.
#[derive(Clone, Debug)]
pub struct Constraints(Option<Vec<Constraint>>);

impl Constraints {
    /// Parses the constraints. One that only a newer release can parse matches no agent.
    pub fn of(texts: &[String]) -> Self {
        let parsed = texts.iter().map(|text| Constraint::parse(text).ok());
        Self(parsed.collect())
    }

    pub fn matches(&self, agent: &AgentInfo) -> bool {
        let all = self.0.as_ref();
        all.is_some_and(|all| all.iter().all(|one| one.matches(agent)))
    }

    /// Returns whether a constraint names this attribute.
    pub fn uses(&self, attribute: &str) -> bool {
        self.0.iter().flatten().any(|it| it.attribute == attribute)
    }

    /// Returns an attribute, and values of which every matching agent has one, if there are such.
    pub fn required(&self) -> Option<(&str, Vec<String>)> {
        let exact = self.0.iter().flatten().find(|it| {
            let has_wildcard = it.patterns.iter().any(|pattern| pattern.contains('*'));
            !it.negated && !it.is_for_any_attribute() && !has_wildcard
        })?;
        let numbers = exact.patterns.iter().flat_map(|it| it.parse::<f64>());
        let values = numbers.map(|it| it.to_string());
        let values = values.chain(exact.patterns.iter().cloned());
        Some((&exact.attribute, values.collect()))
    }
}

/// Returns whether the agent reports an attribute such as `5.10` or `07` only as a number, as a
/// Mesos agent does.
fn has_lost_spelling(agent: &AgentInfo, name: &str) -> bool {
    let first = caprock_model::attribute::first(&agent.attributes, name);
    first.is_some_and(|it| it.scalar.is_some() && it.text.is_none())
}

/// Returns whether both are the same number.
fn is_same_number(pattern: &str, value: &str) -> bool {
    let is_numeric = |c: char| c.is_ascii_digit() || matches!(c, '.' | '-');
    let number = pattern
        .parse::<f64>()
        .ok()
        .filter(|_| pattern.chars().all(is_numeric));
    number.is_some_and(|number| number.to_string() == value)
}

/// Matches `text` against a pattern in which `*` stands for any characters.
fn glob(pattern: &str, text: &str) -> bool {
    let mut parts = pattern.split('*');
    let Some(mut rest) = parts.next().and_then(|first| text.strip_prefix(first)) else {
        return false;
    };
    let Some(last) = parts.next_back() else {
        return rest.is_empty();
    };
    for part in parts {
        match rest.split_once(part) {
            Some((_, after)) => rest = after,
            None => return false,
        }
    }
    rest.ends_with(last)
}

/// The pseudo-attribute that holds an agent's host name.
pub(crate) const HOSTNAME: &str = "hostname";

/// Returns a value that constraints can match: a text or numeric attribute, or `hostname`.
pub fn attribute<'a>(agent: &'a AgentInfo, name: &str) -> Option<Cow<'a, str>> {
    if name == HOSTNAME {
        return Some(Cow::Borrowed(&agent.hostname));
    }
    let mut named = agent.attributes.iter().filter(|it| it.name == name);
    named.find_map(single_value)
}

fn single_value(attribute: &Attribute) -> Option<Cow<'_, str>> {
    let text = attribute.text.as_ref().map(|it| Cow::Borrowed(&*it.value));
    text.or_else(|| Some(Cow::Owned(attribute.scalar?.value.to_string())))
}

/// Returns all values that an agent has under a name: it may repeat an attribute, or list several
/// partitions.
pub fn values<'a>(agent: &'a AgentInfo, name: &str) -> impl Iterator<Item = Cow<'a, str>> {
    let hostname = (name == HOSTNAME).then_some(Cow::Borrowed(agent.hostname.as_str()));
    let named = (agent.attributes.iter()).filter(move |it| it.name == name && name != HOSTNAME);
    let values = named.flat_map(|attribute| {
        let partitions = attribute.set.iter().filter(|_| attribute.name == PARTITION);
        let items = partitions.flat_map(|it| &it.item);
        let items = items.map(|it| Cow::Borrowed(it.as_str()));
        single_value(attribute).into_iter().chain(items)
    });
    hostname.into_iter().chain(values)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn agent(attributes: &str) -> AgentInfo {
        AgentInfo {
            hostname: "web-7.example".to_owned(),
            attributes: caprock_model::attribute::parse(attributes).unwrap(),
            ..AgentInfo::default()
        }
    }

    #[test]
    fn constraints_match_lists_and_wildcards() {
        let agent = agent("rack:r1;features:{avx2,ib}");
        for (text, expected) in [
            ("* == r1", true),
            ("* == a100, ib", true),
            ("* == avx", false),
            ("* != avx2", false),
            ("rack == r1", true),
            ("rack==r2, r1", true),
            ("rack == r", false),
            ("rack != r1, r2", false),
            ("hostname == web-*.example", true),
            ("hostname == *7*7*", false),
            ("rack == r1*1", false),
            ("rack == *", true),
            ("zone == *", false),
            ("zone != a", true),
        ] {
            let matches = Constraint::parse(text).unwrap().matches(&agent);
            assert_eq!(matches, expected, "{text}");
        }
    }

    #[test]
    fn every_value_of_a_repeated_attribute_counts() {
        let agent = agent("rack:r1;rack:r2;gpu:Tesla T4");
        let matches = |text: &str| Constraint::parse(text).unwrap().matches(&agent);
        assert!(matches("rack == r1") && matches("rack == r2") && matches("* == r2"));
        assert!(!matches("rack != r2") && matches("gpu == Tesla*T4"));
    }

    #[test]
    fn numbers_match_only_as_they_were_written() {
        let agent = agent("python:3.10;old:3.1;row:07;cuda:12.4.1");
        for (text, expected) in [
            ("python == 3.10", true),
            ("python == 3.1", false),
            ("python == *0", true),
            ("old == 3.10", false),
            ("old != 3.10", true),
            ("row == 7", false),
            ("* == 07", true),
            ("cuda == 12.*", true),
        ] {
            let matches = Constraint::parse(text).unwrap().matches(&agent);
            assert_eq!(matches, expected, "{text}");
        }
    }

    #[test]
    fn numbers_of_a_mesos_agent_match_by_their_value() {
        let text = "kernel:5.10;generation:2.0;row:07;model:1e3;serial:12345678901234567890";
        let mut agent = agent(text);
        agent.attributes = caprock_model::attribute::as_in_mesos(&agent.attributes);
        let matches = |text: &str| Constraint::parse(text).unwrap().matches(&agent);
        for (name, value) in text.split(';').filter_map(|pair| pair.split_once(':')) {
            assert!(matches(&format!("{name} == {value}")), "{name}");
            assert!(!matches(&format!("{name} != 3, {value}")), "{name}");
        }
        assert!(!matches("kernel == 5.11") && !matches("model == 1000") && !matches("row == 7e0"));
    }

    #[test]
    fn syntax_of_other_schedulers_is_rejected() {
        for text in [
            "rack",
            "rack=a",
            "rack:LIKE:a",
            "a == 'b'",
            "a == [b]",
            "a ==",
            "a === b",
        ] {
            assert!(Constraint::parse(text).is_err(), "{text}");
        }
    }
}
