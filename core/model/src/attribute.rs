//! Agent attributes: `rack:a;zone:7;ports:[1-2];disks:{a,b}`.

use caprock_proto::mesos::v1::{Attribute, value};

use crate::resources::{Ranges, ResourceError, parse_value};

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
    let parsed = parse_value(value)?;
    Ok(Attribute {
        name: name.to_owned(),
        r#type: parsed.r#type,
        scalar: parsed.scalar,
        ranges: parsed.ranges,
        set: parsed.set,
        text: parsed.text,
    })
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
    is_valid.then(|| Attribute {
        name: format!("host_path/{}", parts.join("/")),
        r#type: value::Type::Text.into(),
        text: Some(value::Text {
            value: "listed".to_owned(),
        }),
        ..Attribute::default()
    })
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
        value::Type::Scalar => attribute.scalar.map(|it| it.value.to_string()),
        value::Type::Text => attribute.text.as_ref().map(|it| it.value.clone()),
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
