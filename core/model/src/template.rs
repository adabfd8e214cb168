//! The templates in the `files` and `env` of a job: text with placeholders such as
//! `{{ port.http }}`. There are no loops or conditions, and a value is never parsed.
//!
//! The job runner fills in all that it knows. If placeholders remain, it sends the template to the
//! agent as a [`crate::job_task::PseudoSecret`].

mod filter;
mod task_values;

use std::fmt;

pub use filter::{Filter, UnknownFilter};
pub use task_values::{ATTRIBUTE_PREFIX, GangList, SIZE_PREFIX, Size};

/// The variable with the value of [`Placeholder::DnsName`]. The leader sets it.
pub const DNS_NAME_VARIABLE: &str = "CAPROCK_DNS_NAME";
/// The variable with the value of [`Placeholder::DnsDomain`]. The leader sets it.
pub const DNS_DOMAIN_VARIABLE: &str = "CAPROCK_DNS_DOMAIN";

const OPEN: &str = "{{";
const CLOSE: &str = "}}";
/// The maximum number of characters that an error quotes.
const QUOTED_MAX: usize = 60;

/// A value that is filled in when a task starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Placeholder<'a> {
    /// The port to listen on, by name or position.
    Port(&'a str),
    /// The agent's port that is mapped to it.
    HostPort(&'a str),
    /// The IP address in the task's network.
    Address,
    /// The IP address of the agent.
    HostAddress,
    /// The task's own DNS name, such as `0.db.shop.jobs.caprock`.
    DnsName,
    /// The domain of the services of the job's team, such as `shop.jobs.caprock`.
    DnsDomain,
    Index,
    /// The task's entry in the job's `values`.
    Value,
    /// The path of the sandbox, as the task sees it.
    Sandbox,
    Secret(&'a str),
    /// The job's number of tasks.
    Count,
    Size(Size<'a>),
    /// An attribute of the agent.
    Attribute(&'a str),
    /// A list with commas, or its entry for the task with this index.
    Gang(GangList, Option<u32>),
}

impl<'a> Placeholder<'a> {
    /// The placeholders that take no name.
    pub const SIMPLE: [Self; 15] = [
        Self::Address,
        Self::HostAddress,
        Self::DnsName,
        Self::DnsDomain,
        Self::Index,
        Self::Value,
        Self::Sandbox,
        Self::Count,
        Self::Size(Size::of("cpus")),
        Self::Size(Size::of("mem")),
        Self::Size(Size::of("disk")),
        Self::Size(Size::of("gpus")),
        Self::Gang(GangList::Hosts, None),
        Self::Gang(GangList::Ports, None),
        Self::Gang(GangList::Peers, None),
    ];

    fn parse(text: &'a str) -> Option<Self> {
        let is_name = |c: char| !c.is_whitespace() && !matches!(c, '{' | '}' | '"' | '|');
        // The name of an attribute also has to be valid in a constraint.
        let is_plain = |c: char| c.is_alphanumeric() || "_-./".contains(c);
        if let Some(size) = Size::parse(text) {
            return Some(Self::Size(size));
        }
        match text.split_once('.') {
            None => Self::SIMPLE.into_iter().find(|it| it.to_string() == text),
            Some((_, name)) if name.is_empty() || !name.chars().all(is_name) => None,
            Some(("port", name)) => Some(Self::Port(name)),
            Some(("host_port", name)) => Some(Self::HostPort(name)),
            Some(("secret", name)) => Some(Self::Secret(name)),
            Some(("attribute", name)) if name.chars().all(is_plain) => Some(Self::Attribute(name)),
            Some(("gang", name)) => GangList::parse(name).map(|(list, at)| Self::Gang(list, at)),
            Some(_) => None,
        }
    }
}

impl fmt::Display for Placeholder<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Port(name) => write!(f, "port.{name}"),
            Self::HostPort(name) => write!(f, "host_port.{name}"),
            Self::Address => f.write_str("address"),
            Self::HostAddress => f.write_str("host_address"),
            Self::DnsName => f.write_str("dns_name"),
            Self::DnsDomain => f.write_str("dns_domain"),
            Self::Index => f.write_str("index"),
            Self::Value => f.write_str("value"),
            Self::Sandbox => f.write_str("sandbox"),
            Self::Secret(name) => write!(f, "secret.{name}"),
            Self::Count => f.write_str("count"),
            Self::Size(size) => write!(f, "{size}"),
            Self::Attribute(name) => write!(f, "attribute.{name}"),
            Self::Gang(list, None) => write!(f, "gang.{}", list.name()),
            Self::Gang(list, Some(index)) => write!(f, "gang.{}.{index}", list.name()),
        }
    }
}

/// A piece of a template.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part<'a> {
    Text(&'a str),
    Value(Placeholder<'a>),
    /// A placeholder that can stand for any text or for a list, and its encoding.
    Encoded(Placeholder<'a>, Filter),
}

/// A mistake in a template, with the text that follows its opening braces.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("'{OPEN}{0}' is not closed by '{CLOSE}'")]
    Unclosed(String),
    #[error("there is no placeholder '{0}'")]
    Unknown(String),
    #[error(transparent)]
    Filter(#[from] UnknownFilter),
    #[error("'{0}' takes no filter: only secrets, attributes, 'value' and 'gang' do")]
    Filtered(String),
}

/// Shortens text for an error.
fn quote(text: &str) -> String {
    let line = text.chars().take_while(|c| *c != '\n');
    line.take(QUOTED_MAX).collect()
}

/// Splits a template into its parts. `{{ "TEXT" }}` stands for `TEXT`, which may contain braces.
///
/// # Errors
/// The first mistake.
pub fn parse(template: &str) -> Result<Vec<Part<'_>>, Error> {
    let (mut parts, mut rest) = (Vec::new(), template);
    while let Some(start) = rest.find(OPEN) {
        // Only the last two of several braces open a placeholder, as in `{{{ index }}}`.
        let inside = rest[start..].trim_start_matches('{');
        parts.push(Part::Text(&rest[..rest.len() - inside.len() - OPEN.len()]));
        let part;
        (part, rest) = parse_part(inside)?;
        parts.push(part);
    }
    parts.push(Part::Text(rest));
    Ok(parts)
}

/// Parses what follows opening braces, and returns it with the text after the closing ones.
fn parse_part(inside: &str) -> Result<(Part<'_>, &str), Error> {
    let unclosed = || Error::Unclosed(quote(inside));
    if let Some(quoted) = inside.trim_start().strip_prefix('"') {
        let (text, rest) = quoted.split_once('"').ok_or_else(unclosed)?;
        let rest = rest.trim_start().strip_prefix(CLOSE).ok_or_else(unclosed)?;
        return Ok((Part::Text(text), rest));
    }
    let (name, rest) = inside.split_once(CLOSE).ok_or_else(unclosed)?;
    let placeholder = placeholder_in(name).ok_or_else(|| Error::Unknown(quote(name.trim())))?;
    let part = match (placeholder, Filter::split(name)?.1) {
        (_, None) => Part::Value(placeholder),
        (
            Placeholder::Secret(_)
            | Placeholder::Attribute(_)
            | Placeholder::Value
            | Placeholder::Gang(..),
            Some(filter),
        ) => Part::Encoded(placeholder, filter),
        (_, Some(_)) => return Err(Error::Filtered(quote(&placeholder.to_string()))),
    };
    Ok((part, rest))
}

/// Returns the placeholder in the text between two pairs of braces, whatever its filter is.
pub fn placeholder_in(inside: &str) -> Option<Placeholder<'_>> {
    Placeholder::parse(inside.split('|').next()?.trim())
}

/// Returns what stands between double braces in any text, which need not be a valid template.
pub fn braced(text: &str) -> impl Iterator<Item = &str> {
    let closed = text.split_inclusive(CLOSE);
    closed.filter_map(|it| Some(it.strip_suffix(CLOSE)?.rsplit_once(OPEN)?.1))
}

/// Returns the placeholders of a template, or none if it is invalid.
pub fn placeholders(template: &str) -> impl Iterator<Item = Placeholder<'_>> {
    parse(template)
        .into_iter()
        .flatten()
        .filter_map(|part| match part {
            Part::Text(_) => None,
            Part::Value(placeholder) | Part::Encoded(placeholder, _) => Some(placeholder),
        })
}

/// Returns a template that stands for `text` wherever it is inserted into another one.
pub fn escape(text: &str) -> String {
    text.replace('{', r#"{{"{"}}"#)
}

/// The result of [`fill`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Filled {
    Text(String),
    /// A template with the placeholders that had no value.
    Template(String),
}

/// Encodes a value. In JSON, a list becomes an array.
fn encode(placeholder: Placeholder<'_>, filter: Filter, value: &str) -> String {
    match (placeholder, filter) {
        (Placeholder::Gang(_, None), Filter::Json) => {
            serde_json::Value::from_iter(value.split(',')).to_string()
        }
        _ => filter.apply(value),
    }
}

/// Replaces the placeholders that have a value.
///
/// # Errors
/// The template is invalid.
pub fn fill(
    template: &str,
    value_of: impl Fn(Placeholder<'_>) -> Option<String>,
) -> Result<Filled, Error> {
    let quoted = |text: &str| text.replace(OPEN, r#"{{"{{"}}"#);
    let (mut remaining, mut text) = (String::new(), String::new());
    for part in parse(template)? {
        let unfilled = match part {
            Part::Text(part) => {
                text.push_str(part);
                continue;
            }
            Part::Value(placeholder) => match value_of(placeholder) {
                Some(value) => {
                    text.push_str(&value);
                    continue;
                }
                None => placeholder.to_string(),
            },
            Part::Encoded(placeholder, filter) => match value_of(placeholder) {
                Some(value) => {
                    text.push_str(&encode(placeholder, filter, &value));
                    continue;
                }
                None => format!("{placeholder}|{filter}"),
            },
        };
        remaining.push_str(&quoted(&std::mem::take(&mut text)));
        remaining.extend([OPEN, &unfilled, CLOSE]);
    }
    Ok(match remaining.is_empty() {
        true => Filled::Text(text),
        false => Filled::Template(remaining + &quoted(&text)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(template: &str) -> Result<Filled, Error> {
        fill(template, |placeholder| Some(format!("<{placeholder}>")))
    }

    #[test]
    fn only_double_braces_are_special() {
        for (template, expected) in [
            ("$host ${A} { a } }} é", "$host ${A} { a } }} é"),
            ("{{port.http}}:{{  index }}", "<port.http>:<index>"),
            ("{{ secret.shop/tls.key }}", "<secret.shop/tls.key>"),
            ("{{{ host_port.0 }}}", "{<host_port.0>}"),
            ("{{mem*0.5}}m {{ cpus }}", "<mem * 0.5>m <cpus>"),
            ("{{ attribute.a.b | shell }}", "'<attribute.a.b>'"),
            ("{{ gang.peers | json }}", r#"["<gang.peers>"]"#),
            ("{{ gang.hosts.1 | json }}", r#""<gang.hosts.1>""#),
            (r#"{{ "{{ $labels.job }}" }}!"#, "{{ $labels.job }}!"),
            (r#"{{ "{{" }} index }}"#, "{{ index }}"),
        ] {
            assert_eq!(named(template), Ok(Filled::Text(expected.to_owned())));
        }
    }

    #[test]
    fn mistakes_are_quoted() {
        for (template, expected) in [
            ("a {{ index }\nb", "'{{ index }' is not closed by '}}'"),
            (r#"{{ "a" b }}"#, r#"'{{ "a" b }}' is not closed by '}}'"#),
            ("{{}}", "there is no placeholder ''"),
            ("{{ secret. }}", "there is no placeholder 'secret.'"),
            (
                "{{ port.a | url }}",
                "'port.a' takes no filter: only secrets, attributes, 'value' and 'gang' do",
            ),
            (
                "{{ secret.a | b }}",
                "there is no filter 'b': write url, json or shell",
            ),
            ("{{ $a | url }}", "there is no placeholder '$a | url'"),
            (r#"{{ env "A" }}"#, r#"there is no placeholder 'env "A"'"#),
        ] {
            assert_eq!(parse(template).unwrap_err().to_string(), expected);
        }
    }

    /// Returns all texts of up to five of these pieces.
    fn texts(pieces: &[&str]) -> Vec<String> {
        let mut all = vec![String::new()];
        for _ in 0..5 {
            let longer = all
                .iter()
                .flat_map(|text| pieces.iter().map(move |it| text.clone() + it));
            all = longer.chain([String::new()]).collect();
        }
        all
    }

    #[test]
    fn filling_in_two_steps_never_parses_a_value() {
        let pieces = [
            "{",
            "}}",
            "address",
            r#"{{"{"}}"#,
            "{{index}}",
            "{{sandbox}}",
            "{{ secret.a | url }}",
        ];
        let index = |it: Placeholder<'_>| (it == Placeholder::Index).then(|| "{{address}}{".into());
        let all = |it: Placeholder<'_>| index(it).or_else(|| Some(format!("<{it}>")));
        for template in texts(&pieces) {
            let in_steps = fill(&template, index).and_then(|first| match first {
                Filled::Template(rest) => named(&rest),
                text @ Filled::Text(_) => Ok(text),
            });
            assert_eq!(in_steps, fill(&template, all), "{template}");
        }
    }

    #[test]
    fn escaped_text_opens_no_placeholder() {
        for text in texts(&["{", "}}", "index", "\""]) {
            let filled = named(&format!("{{{}{{ index }}}}", escape(&text)));
            let expected = Filled::Text(format!("{{{text}{{ index }}}}"));
            // Without any text, the template's own braces meet.
            assert!(text.is_empty() || filled == Ok(expected), "{text}");
        }
    }
}
