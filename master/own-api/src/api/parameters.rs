//! Reads named parameters into a struct.
//!
//! axum's `Query` cannot be used, because released clients repeat a parameter to send a list, and
//! send a flag without a value.

use std::collections::BTreeMap;
use std::fmt::Display;

use caprock_http::{Reply, query, reply};
use caprock_process::durations::duration_or_seconds;
use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{self, DeserializeOwned, Deserializer, IntoDeserializer, Unexpected, Visitor};
use serde::forward_to_deserialize_any;

use super::Answer;

/// The selection of the team and the server read these parameters on every route.
const TEAM: &str = "team";
const LOCAL: &str = "local";

/// Why the parameters of a request are rejected.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Invalid(String);

impl de::Error for Invalid {
    fn custom<T: Display>(message: T) -> Self {
        Self(message.to_string())
    }

    fn invalid_value(found: Unexpected<'_>, expected: &dyn de::Expected) -> Self {
        Self(match found {
            Unexpected::Unsigned(0) => "number would be zero for non-zero type".to_owned(),
            _ => format!("expected {expected}"),
        })
    }

    fn missing_field(name: &'static str) -> Self {
        Self(format!("The parameter '{name}' is required"))
    }
}

impl From<Invalid> for Box<Reply> {
    fn from(invalid: Invalid) -> Self {
        Box::new(reply::bad_request(invalid.0))
    }
}

fn unknown(name: &str, mut known: Vec<&str>) -> Invalid {
    if !known.contains(&TEAM) {
        known.push(TEAM);
    }
    let known = known.join(", ");
    Invalid(format!("Unknown parameter '{name}': use {known}"))
}

fn repeated(name: &str) -> Invalid {
    Invalid(format!("The parameter '{name}' is repeated: give it once"))
}

/// Parses one value of a parameter, such as an item of a list with commas.
pub(crate) fn value<T: DeserializeOwned>(name: &str, text: &str) -> Answer<T> {
    Ok(T::deserialize(Values::one(name, text))?)
}

/// The decoded names and values, in their order.
#[derive(Clone, Copy)]
pub(super) struct Parameters<'a> {
    pairs: &'a [(String, String)],
    /// The parameters of this route that are not fields of the struct.
    others: &'a [&'a str],
}

impl<'a> Parameters<'a> {
    pub fn new(pairs: &'a [(String, String)], others: &'a [&'a str]) -> Self {
        Self { pairs, others }
    }

    /// Checks a parameter that is not a field, and is a duration or a number of seconds.
    pub fn check_duration(self, name: &str) -> Result<(), Invalid> {
        let parse = |text: &str| duration_or_seconds(text).map_err(|why| Invalid(why.0));
        let values = self.by_name().remove(name);
        values.map_or(Ok(()), |values| values.convert(parse).map(drop))
    }

    fn by_name(self) -> BTreeMap<&'a str, Values<'a>> {
        let mut all = BTreeMap::<&str, Values<'_>>::new();
        for (name, text) in self.pairs {
            let values = all.entry(name).or_insert_with(|| Values {
                name,
                texts: Vec::new(),
            });
            values.texts.push(text);
        }
        all
    }

    fn of_fields(self, fields: &[&str]) -> Result<BTreeMap<&'a str, Values<'a>>, Invalid> {
        let is_field = |name: &str| fields.contains(&name);
        let is_other = |name: &str| [TEAM, LOCAL].contains(&name) || self.others.contains(&name);
        let mut names = self.pairs.iter().map(|(name, _)| name.as_str());
        if let Some(name) = names.find(|name| !is_field(name) && !is_other(name)) {
            return Err(unknown(name, [fields, self.others].concat()));
        }
        let mut all = self.by_name();
        // A client may add its selection to a path that already names the same team.
        if let Some(teams) = all.get_mut(TEAM) {
            teams.texts.dedup();
            if teams.texts.len() > 1 {
                return Err(repeated(TEAM));
            }
        }
        all.retain(|name, _| is_field(name));
        Ok(all)
    }
}

impl<'de> Deserializer<'de> for Parameters<'_> {
    type Error = Invalid;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Invalid> {
        visitor.visit_map(MapDeserializer::new(self.by_name().into_iter()))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Invalid> {
        visitor.visit_map(MapDeserializer::new(self.of_fields(fields)?.into_iter()))
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}

/// The values of one parameter.
struct Values<'a> {
    name: &'a str,
    texts: Vec<&'a str>,
}

impl<'a> Values<'a> {
    fn one(name: &'a str, text: &'a str) -> Self {
        Self {
            name,
            texts: vec![text],
        }
    }

    /// Converts the only value, and names the parameter in an error.
    fn convert<T>(&self, convert: impl FnOnce(&str) -> Result<T, Invalid>) -> Result<T, Invalid> {
        let (name, text) = (self.name, self.texts.last().copied().unwrap_or_default());
        if self.texts.len() > 1 {
            return Err(repeated(name));
        }
        convert(text).map_err(|Invalid(why)| {
            Invalid(format!(
                "Invalid value '{text}' of the parameter '{name}': {why}"
            ))
        })
    }
}

impl IntoDeserializer<'_, Invalid> for Values<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

macro_rules! numbers {
    ($($deserialize:ident $visit:ident),+) => {$(
        fn $deserialize<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Invalid> {
            let invalid = <Invalid as de::Error>::custom;
            self.convert(|text| visitor.$visit(text.parse().map_err(invalid)?))
        }
    )+};
}

impl<'de> Deserializer<'de> for Values<'_> {
    type Error = Invalid;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Invalid> {
        self.convert(|text| visitor.visit_str(text))
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Invalid> {
        self.convert(|text| match query::boolean(text) {
            Some(value) => visitor.visit_bool(value),
            None => Err(Invalid("expected true or false".to_owned())),
        })
    }

    numbers! {
        deserialize_u16 visit_u16, deserialize_u32 visit_u32, deserialize_u64 visit_u64,
        deserialize_i32 visit_i32, deserialize_i64 visit_i64, deserialize_f64 visit_f64
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Invalid> {
        visitor.visit_some(self)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Invalid> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Invalid> {
        let items = self.texts.iter().map(|text| Values::one(self.name, text));
        visitor.visit_seq(SeqDeserializer::new(items))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Invalid> {
        self.convert(|text| visitor.visit_enum(text.into_deserializer()))
    }

    forward_to_deserialize_any! {
        i8 i16 u8 f32 char str string bytes byte_buf unit unit_struct tuple tuple_struct map struct
        identifier ignored_any
    }
}

#[cfg(test)]
mod tests {
    use caprock_jobs::JobId;
    use caprock_jobs::view::Stream;
    use serde::Deserialize;

    use super::*;

    #[derive(Debug, Default, PartialEq, Deserialize)]
    #[serde(default)]
    struct Filter {
        all: bool,
        label: Vec<String>,
        after: Option<JobId>,
        stream: Stream,
    }

    fn parse(text: &str) -> Result<Filter, String> {
        let pairs = Vec::from_iter(query::pairs(text));
        Filter::deserialize(Parameters::new(&pairs, &["wait"])).map_err(|it| it.0)
    }

    #[test]
    fn released_forms_of_parameters_are_accepted() {
        let expected = Filter {
            all: true,
            label: vec!["a=b,c".to_owned(), "d e".to_owned()],
            after: Some(JobId(7)),
            stream: Stream::Stderr,
        };
        let text = "label=a%3Db,c&all&after=7&team=x&local&wait=1&label=d+e&stream=stderr";
        assert_eq!(parse(text), Ok(expected));
        for (text, all) in [("all=True", true), ("all=1", true), ("all=0", false)] {
            assert_eq!(parse(text).map(|it| it.all), Ok(all), "{text}");
        }
    }

    #[test]
    fn errors_name_the_parameter() {
        let invalid = "Invalid value 'x' of the parameter";
        for (text, expected) in [
            (
                "lable=a",
                "Unknown parameter 'lable': use all, label, after, stream, wait, team",
            ),
            ("all&all", "The parameter 'all' is repeated: give it once"),
            ("all=x", &format!("{invalid} 'all': expected true or false")),
            ("after=x", &format!("{invalid} 'after': invalid digit")),
            ("stream=x", &format!("{invalid} 'stream': unknown variant")),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.starts_with(expected), "{error}");
        }
    }

    #[test]
    fn team_may_be_repeated_only_with_the_same_value() {
        assert_eq!(parse("team=shop&team=shop"), Ok(Filter::default()));
        let error = parse("team=shop&team=lab").unwrap_err();
        assert_eq!(error, "The parameter 'team' is repeated: give it once");
    }

    #[test]
    fn repeated_team_is_one_value_of_a_field() {
        #[derive(Deserialize)]
        struct Selected {
            team: String,
        }
        let pairs = Vec::from_iter(query::pairs("team=shop&team=shop"));
        let selected = Selected::deserialize(Parameters::new(&pairs, &[])).unwrap();
        assert_eq!(selected.team, "shop");
    }
}
