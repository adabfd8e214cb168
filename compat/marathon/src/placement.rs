//! Converts the constraints and roles of an app.

use serde_json::Value;

use crate::Job;
use crate::app::set;
use crate::source::{Source, text_of};

/// Maximum number of values that a regular expression is expanded to.
const VALUES_MAX: usize = 64;

/// Converts the role, and the roles whose reservations the app accepts. `*` stands for unreserved
/// resources.
fn roles(app: &mut Source<'_>, job: &mut Job) {
    let accepted = app.texts("acceptedResourceRoles");
    let reserved: Vec<&String> = accepted.iter().filter(|role| *role != "*").collect();
    let own = app.text("role").filter(|role| role != "*");
    let role = own.or_else(|| reserved.first().copied().cloned());
    let has_own = reserved.iter().any(|it| Some(*it) == role.as_ref());
    if reserved.len() > usize::from(has_own) {
        let text = "only one role is translated: a job uses the reservations of its 'role'";
        app.note("acceptedResourceRoles", text);
    }
    let pool = match (has_own, accepted.iter().any(|role| role == "*")) {
        (true, false) => Some("reserved"),
        (false, true) => Some("unreserved"),
        _ => None,
    };
    set(job, "role", role);
    set(job, "resource_pool", pool);
}

pub(crate) fn convert(app: &mut Source<'_>, job: &mut Job) {
    roles(app, job);
    let mut conditions = Vec::new();
    for (index, constraint) in app.list("constraints").iter().enumerate() {
        let words = constraint
            .as_array()
            .map(|all| all.iter().filter_map(text_of));
        let words: Vec<String> = words.into_iter().flatten().collect();
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        if let Err(text) = one(&words, &mut conditions, job) {
            app.note(
                &format!("constraints[{index}]"),
                format!("{constraint} {text}"),
            );
        }
    }
    set(job, "constraints", conditions);
}

fn one(words: &[&str], conditions: &mut Vec<Value>, job: &mut Job) -> Result<(), &'static str> {
    let [field, operator, rest @ ..] = words else {
        return Err("is not translated: expected a field and an operator");
    };
    let field = if *field == "@hostname" {
        "hostname"
    } else {
        field
    };
    if field.starts_with('@') {
        return Err("is not translated: give the agents an attribute for their fault domain");
    }
    let value = rest.first().copied().filter(|value| !value.is_empty());
    let (sign, values) = match (operator.to_ascii_uppercase().as_str(), value) {
        ("UNIQUE", _) | ("MAX_PER", Some("1")) if field == "hostname" => {
            set(job, "one_per_agent", true);
            return Ok(());
        }
        ("GROUP_BY", _) => return spread(field, conditions, job),
        ("UNIQUE" | "MAX_PER", _) => {
            spread(field, conditions, job)?;
            return Err("is weakened: instances are spread evenly, without a limit");
        }
        ("CLUSTER" | "IS", Some(value)) => ("==", is_plain(value).then(|| vec![value.into()])),
        ("LIKE", Some(regex)) => ("==", patterns(regex)),
        ("UNLIKE", Some(regex)) => ("!=", patterns(regex)),
        _ => return Err("is not translated: jobs have no such operator"),
    };
    let values = values.filter(|_| is_plain(field));
    let values = values.ok_or("is not translated: list plain values, with * as a wildcard")?;
    conditions.push(format!("{field} {sign} {}", values.join(", ")).into());
    Ok(())
}

fn spread(field: &str, conditions: &mut Vec<Value>, job: &mut Job) -> Result<(), &'static str> {
    // Services are always spread over the agents.
    if field == "hostname" {
        return Ok(());
    }
    // Marathon rejects an agent without the attribute, but `spread` alone accepts it.
    conditions.push(format!("{field} == *").into());
    match *job.entry("spread").or_insert(field.into()) == field {
        true => Ok(()),
        false => Err("is not translated: a job is spread over one attribute"),
    }
}

fn is_literal(c: char) -> bool {
    c.is_alphanumeric() || "-_./:".contains(c)
}

fn is_plain(text: &str) -> bool {
    !text.is_empty() && text.chars().all(is_literal)
}

/// Expands a regular expression of literals, `.*`, `[1-3]` and alternatives into glob patterns. A
/// single dot is taken literally, because it is nearly always part of a host name or an address.
fn patterns(regex: &str) -> Option<Vec<String>> {
    let mut rest = regex;
    let patterns = alternatives(&mut rest, 0)?;
    (rest.is_empty() && patterns.iter().all(|it| !it.is_empty())).then_some(patterns)
}

fn alternatives(rest: &mut &str, depth: usize) -> Option<Vec<String>> {
    let (mut finished, mut current) = (Vec::new(), vec![String::new()]);
    while let Some(c) = rest.chars().next().filter(|c| *c != ')') {
        *rest = &rest[c.len_utf8()..];
        let endings: Vec<String> = match c {
            '^' | '$' => continue,
            '|' => {
                finished.append(&mut current);
                current.push(String::new());
                continue;
            }
            '(' if depth < 8 => {
                let inner = alternatives(rest, depth + 1)?;
                *rest = rest.strip_prefix(')')?;
                inner
            }
            '[' => {
                let (class, tail) = rest.split_once(']')?;
                *rest = tail;
                characters(class)?
            }
            '.' if rest.starts_with(['*', '+']) => {
                *rest = &rest[1..];
                vec!["*".to_owned()]
            }
            '\\' if rest.starts_with(['.', '-']) => {
                let (escaped, tail) = rest.split_at(1);
                *rest = tail;
                vec![escaped.to_owned()]
            }
            _ if is_literal(c) => vec![c.to_string()],
            _ => return None,
        };
        if finished.len() + current.len() * endings.len() > VALUES_MAX {
            return None;
        }
        let longer = |start: &String| -> Vec<String> {
            endings.iter().map(|end| format!("{start}{end}")).collect()
        };
        current = current.iter().flat_map(longer).collect();
    }
    finished.append(&mut current);
    Some(finished)
}

/// Returns the members of a class such as `1-3a`.
fn characters(class: &str) -> Option<Vec<String>> {
    let (mut bytes, mut members) = (class.as_bytes(), Vec::new());
    while let [first, tail @ ..] = bytes {
        let (last, tail) = match tail {
            [b'-', last, tail @ ..] => (last, tail),
            _ => (first, tail),
        };
        members.extend(*first..=*last);
        bytes = tail;
    }
    let is_valid = !members.is_empty() && members.iter().all(u8::is_ascii_alphanumeric);
    is_valid.then(|| members.iter().map(|it| char::from(*it).into()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn simple_regular_expressions_become_patterns() {
        for (regex, expected) in [
            ("rack-[1-3]", Some("rack-1 rack-2 rack-3")),
            (r"^(web|db)\..*$", Some("web.* db.*")),
            ("10.0.0.1|10.0.0.2", Some("10.0.0.1 10.0.0.2")),
            (r"node\d+", None),
            ("[^a]", None),
            ("ab*", None),
            ("(a", None),
            ("a)", None),
            ("a|", None),
            ("[0-9][0-9]", None),
        ] {
            let joined = patterns(regex).map(|all| all.join(" "));
            assert_eq!(joined.as_deref(), expected, "{regex}");
        }
    }
}
