//! Agent attributes: `rack:a;zone:7;ports:[1-2];disks:{a,b}`.
//!
//! Mesos stores `python:3.10` as the number 3.1. Jobs need its spelling, so a scalar also has its
//! `text`. Frameworks and checkpoints get the form [`as_in_mesos`].

use caprock_proto::mesos::v1::{AgentInfo, Attribute, value};

use crate::resources::{Ranges, ResourceError, Resources, parse_value};

/// Marks an agent that offers its GPUs although no flag asks for that.
const GPUS_DETECTED: &str = "gpus_detected";

/// Parses the text form of attributes. A value is a scalar, ranges, a set, or otherwise text.
pub fn parse(text: &str) -> Result<Vec<Attribute>, ResourceError> {
    text.split([';', '\n'])
        .filter(|token| !token.trim().is_empty())
        .map(parse_one)
        .collect()
}

fn parse_one(token: &str) -> Result<Attribute, ResourceError> {
    let Some((name, value)) = token.split_once(':') else {
        return Err(ResourceError(format!(
            "Invalid attribute key:value pair '{token}'"
        )));
    };
    let (name, value) = (name.trim(), value.trim());
    if name.is_empty() || value.is_empty() {
        return Err(ResourceError(format!(
            "Invalid attribute key:value pair '{token}'"
        )));
    }
    // Digits that form no number, as in a version or a date, are text.
    let is_numeric = value.bytes().all(|it| b"0123456789.-".contains(&it));
    if is_numeric && !value.parse().is_ok_and(f64::is_finite) {
        return Ok(with_text(name, value));
    }
    let parsed = parse_value(value)?;
    if parsed.text.is_some()
        && let Some((own, _)) = split_before_pair(value)
        && !own.contains([':', ' '])
    {
        return Err(ResourceError(format!(
            "'{token}' looks like several attributes: separate them with ';'"
        )));
    }
    let spelling = parsed.scalar.map(|_| value::Text {
        value: value.to_owned(),
    });
    Ok(Attribute {
        name: name.to_owned(),
        r#type: parsed.r#type,
        scalar: parsed.scalar,
        ranges: parsed.ranges,
        set: parsed.set,
        text: parsed.text.or(spelling),
    })
}

/// Creates an attribute of type TEXT.
pub fn with_text(name: &str, text: &str) -> Attribute {
    Attribute {
        name: name.to_owned(),
        r#type: value::Type::Text.into(),
        text: Some(value::Text {
            value: text.to_owned(),
        }),
        ..Attribute::default()
    }
}

/// Splits a value such as `r1, zone:a` at the first comma or space that another pair follows.
fn split_before_pair(value: &str) -> Option<(&str, &str)> {
    const SEPARATORS: [char; 2] = [',', ' '];
    value.match_indices(SEPARATORS).find_map(|(at, _)| {
        let pair = &value[at + 1..];
        let (name, rest) = pair.split_once(':')?;
        let is_name = name.starts_with(char::is_alphabetic)
            && name
                .chars()
                .all(|c| c.is_alphanumeric() || "/._-".contains(c));
        let is_url = rest.starts_with("//");
        (is_name && !is_url).then(|| (value[..at].trim_end_matches(SEPARATORS), pair))
    })
}

/// Returns the attributes that have run together into one text, as in `rack:r1,zone:a`. An agent's
/// checkpoint may have this form, although its configuration lists several attributes.
pub fn separated(attribute: &Attribute) -> Vec<Attribute> {
    let mut rest = text_of(attribute).unwrap_or_default();
    let mut text = format!("{}:", attribute.name);
    while let Some((value, pair)) = split_before_pair(rest) {
        text.push_str(value);
        text.push(';');
        rest = pair;
    }
    text.push_str(rest);
    parse(&text).map_or_else(|_| vec![attribute.clone()], |it| as_in_mesos(&it))
}

/// Removes the spelling of numbers. Some frameworks take any attribute with a `text` for text.
pub fn as_in_mesos(attributes: &[Attribute]) -> Vec<Attribute> {
    let mut attributes = attributes.to_vec();
    for attribute in &mut attributes {
        if attribute.r#type() == value::Type::Scalar {
            attribute.text = None;
        }
    }
    attributes
}

/// Returns the first attribute with this name, which is the one that offer constraints use.
pub fn first<'a>(attributes: &'a [Attribute], name: &str) -> Option<&'a Attribute> {
    attributes.iter().find(|attribute| attribute.name == name)
}

/// Returns the attribute of the agents that let the members of teams mount a host path. A path with
/// characters that attributes or constraints reserve has none.
pub fn of_host_path(path: &str) -> Option<Attribute> {
    let parts: Vec<&str> = path.split('/').filter(|it| !it.is_empty()).collect();
    let is_plain = |c: char| c.is_alphanumeric() || "/._-+@".contains(c);
    let is_valid = path.starts_with('/') && path.chars().all(is_plain) && !parts.contains(&"..");
    is_valid.then(|| with_text(&format!("host_path/{}", parts.join("/")), "listed"))
}

/// Returns the attribute of the agents that offer their GPUs although no flag asks for that.
pub fn of_detected_gpus() -> Attribute {
    with_text(GPUS_DETECTED, "true")
}

/// Returns whether the attributes include [`of_detected_gpus`].
pub fn has_detected_gpus(attributes: &[Attribute]) -> bool {
    first(attributes, GPUS_DETECTED).and_then(text_of) == Some("true")
}

/// Returns whether an agent offers GPUs because its flags ask for that. Only such an agent is kept
/// from the frameworks that lack the capability GPU_RESOURCES.
pub fn has_configured_gpus(info: &AgentInfo, total: &Resources) -> bool {
    !total.gpus().is_zero() && !has_detected_gpus(&info.attributes)
}

/// Returns the text of an attribute of type TEXT.
pub fn text_of(attribute: &Attribute) -> Option<&str> {
    if attribute.r#type != value::Type::Text as i32 {
        return None;
    }
    attribute.text.as_ref().map(|text| text.value.as_str())
}

/// Formats the value of an attribute as [`parse`] reads it.
pub fn format_value(attribute: &Attribute) -> String {
    let value = match attribute.r#type() {
        value::Type::Scalar | value::Type::Text => {
            let text = attribute.text.as_ref().map(|it| it.value.clone());
            text.or_else(|| attribute.scalar.map(|it| it.value.to_string()))
        }
        value::Type::Ranges => (attribute.ranges.as_ref()).map(|it| Ranges::from(it).to_string()),
        value::Type::Set => (attribute.set.as_ref()).map(|it| format!("{{{}}}", it.item.join(","))),
    };
    value.unwrap_or_default()
}

/// Formats an attribute as [`parse`] reads it.
pub fn format(attribute: &Attribute) -> String {
    format!("{}:{}", attribute.name, format_value(attribute))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_value_types_are_parsed() {
        let attributes =
            parse("rack:a;zone:7;free:[1-2, 4-4];disks:{sda,sdb};url:http://x").unwrap();
        let types: Vec<i32> = attributes
            .iter()
            .map(|attribute| attribute.r#type)
            .collect();
        assert_eq!(types, [3, 0, 1, 2, 3]);
        assert_eq!(text_of(&attributes[0]), Some("a"));
        assert_eq!(text_of(&attributes[1]), None);
        assert_eq!(attributes[1].scalar.unwrap().value, 7.0);
        assert_eq!(text_of(&attributes[4]), Some("http://x"));
        let text = Vec::from_iter(attributes.iter().map(format)).join(";");
        assert_eq!(parse(&text), Ok(attributes));
    }

    #[test]
    fn numbers_keep_their_spelling_and_their_type() {
        let attributes = parse("python:3.10;row:07").unwrap();
        let shown = |all: &[Attribute]| Vec::from_iter(all.iter().map(format));
        assert_eq!(shown(&attributes), ["python:3.10", "row:07"]);
        assert_eq!(attributes[0].r#type(), value::Type::Scalar);
        assert_eq!(shown(&as_in_mesos(&attributes)), ["python:3.1", "row:7"]);
    }

    #[test]
    fn versions_dates_and_lists_of_addresses_are_text() {
        #[rustfmt::skip]
        let values = [
            "12.4.1", "10.0.0.1", "2026-03-04", "3-12", "-", &"9".repeat(400), "a,b", "a:1,b:2",
            "http://a,http://b", "see http://a", "built at 12:30",
        ];
        for value in values {
            let attributes = as_in_mesos(&parse(&format!("a:{value}")).unwrap());
            assert_eq!(text_of(&attributes[0]), Some(value));
        }
    }

    #[test]
    fn pairs_with_another_separator_are_rejected() {
        for text in ["rack:r1,zone:a", "rack:1, zone:2", "rack:r1 os.name:a"] {
            let error = parse(text).unwrap_err().to_string();
            assert!(error.contains("separate them with ';'"), "{error}");
        }
    }

    #[test]
    fn first_attribute_with_a_name_wins() {
        let attributes = parse("rack:a;rack:b").unwrap();
        assert_eq!(first(&attributes, "rack").and_then(text_of), Some("a"));
        assert_eq!(first(&attributes, "row"), None);
    }

    #[test]
    fn invalid_text_is_rejected() {
        for text in ["rack", "rack:", ":a", "rack:[1-", "rack:{a"] {
            assert!(parse(text).is_err(), "{text}");
        }
        assert_eq!(parse(""), Ok(vec![]));
    }
}
