//! The forms in which a field may be written. `#[serde(with = "FORM")]` selects both the parser of
//! a field and its schema, so the two cannot name different forms.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::str::FromStr;
use std::sync::Arc;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::{DeserializeOwned, Deserializer};
use serde::{Serialize, Serializer};

use super::{amounts, shapes, words};
use crate::spec::{Megabytes, Port, Span};

/// A parser that accepts more than what is serialized.
pub(crate) trait Form {
    type Value: Serialize;

    fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self::Value, D::Error>;

    fn serialize<S: Serializer>(value: &Self::Value, serializer: S) -> Result<S::Ok, S::Error> {
        value.serialize(serializer)
    }
}

/// Implements [`Form`] with a function.
macro_rules! parser {
    ($form:ty $([$($bounds:tt)*])?, $value:ty, $parse:path) => {
        impl $(<$($bounds)*>)? Form for $form {
            type Value = $value;

            fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<$value, D::Error> {
                $parse(from)
            }
        }
    };
}

/// Implements [`JsonSchema`] with the type that is serialized, and the schema of what is accepted.
/// With a name, the latter becomes a definition.
macro_rules! schema {
    ($form:ty $([$($bounds:tt)*])?, $serialized:ty, $name:expr, $accepted:expr) => {
        impl $(<$($bounds)*>)? JsonSchema for $form {
            fn inline_schema() -> bool {
                true
            }

            fn schema_name() -> Cow<'static, str> {
                std::any::type_name::<Self>().into()
            }

            fn json_schema(generator: &mut SchemaGenerator) -> Schema {
                let accepted: fn(&mut SchemaGenerator) -> Schema = $accepted;
                match generator.contract().is_serialize() {
                    true => generator.subschema_for::<$serialized>(),
                    false => define($name, accepted(generator), generator),
                }
            }
        }
    };
}

/// Text, where a missing value is the empty text.
pub(crate) struct Text;
parser!(Text, String, shapes::text);
schema!(
    Text,
    String,
    None,
    SchemaGenerator::subschema_for::<Option<String>>
);

/// A shell command, or a program with its arguments.
pub(crate) struct Command;
parser!(Command, String, shapes::command);
schema!(
    Command,
    String,
    None,
    SchemaGenerator::subschema_for::<Either<String, Vec<String>>>
);

/// A name that may be written as a number.
pub(crate) struct NameOrNumber;
parser!(NameOrNumber, Option<String>, shapes::name_or_number);
schema!(
    NameOrNumber,
    String,
    None,
    |_| json_schema!({"type": ["string", "integer", "null"]})
);

/// A whole number, with or without quotes.
pub(crate) struct Number<T>(PhantomData<T>);
parser!(Number<T> [T: FromStr + Serialize], T, amounts::number);
schema!(Number<u32>, u32, Some("Count"), |_| or_text(
    "integer",
    r"\+?[0-9]+"
));
schema!(Number<i32>, i32, Some("Signed"), |_| or_text(
    "integer",
    "[-+]?[0-9]+"
));

/// A number of CPUs.
pub(crate) struct Cpus;
parser!(Cpus, f64, amounts::cpus);
schema!(Cpus, f64, Some("Cpus"), |_| or_text(
    "number",
    r"[-+0-9.eE]+\s*m?"
));

/// A list, or one element. `Element` has the schema of an element.
pub(crate) struct List<T, Element = T>(PhantomData<(T, Element)>);
parser!(List<T, E> [T: DeserializeOwned + Serialize, E], Vec<T>, shapes::one_or_many);
schema!(List<T, E> [T, E: JsonSchema], Vec<E>, None, |generator| {
    or_shorthand(&generator.subschema_for::<Vec<E>>(), generator.subschema_for::<E>())
});

/// A list of texts, which may be written as numbers or booleans.
pub(crate) struct Words;
parser!(Words, Arc<[String]>, words::list);
schema!(Words, Vec<String>, None, |_| json_schema!({
    "type": ["array", "null"],
    "items": {"type": ["string", "number", "boolean"]},
    "minItems": 1,
}));

/// A list of names or IDs of jobs, or one of them.
pub(crate) struct JobList;
parser!(JobList, Vec<String>, words::jobs);
schema!(JobList, Vec<String>, None, |generator| {
    let list = generator.subschema_for::<Vec<Either<String, u64>>>();
    or_shorthand(&list, generator.subschema_for::<Either<String, u64>>())
});

/// A [`List`] of maps, each of which may also be written as text.
pub(crate) type ShortList<T> = List<T, Either<String, T>>;

/// A map, or a list of `NAME=value`.
pub(crate) struct Pairs<T>(PhantomData<T>);
parser!(
    Pairs<T> [T: DeserializeOwned + Serialize + shapes::PairValue],
    BTreeMap<String, T>,
    shapes::environment
);
schema!(Pairs<T> [T: JsonSchema], BTreeMap<String, T>, None, |generator| {
    let map = generator.subschema_for::<BTreeMap<String, T>>();
    or_shorthand(&map, generator.subschema_for::<Vec<String>>())
});

/// A map of fields, or `true` for their defaults.
pub(crate) struct Section<T>(PhantomData<T>);
parser!(Section<T> [T: DeserializeOwned + Serialize + Default], Option<T>, shapes::section);
schema!(Section<T> [T: JsonSchema], T, None, |generator| {
    generator.subschema_for::<Option<Either<bool, T>>>()
});

/// The schema of a value that has one of two types.
#[derive(Debug)]
pub struct Either<A, B>(PhantomData<(A, B)>);

impl<A: JsonSchema, B: JsonSchema> JsonSchema for Either<A, B> {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        std::any::type_name::<Self>().into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        json_schema!({"anyOf": [generator.subschema_for::<A>(), generator.subschema_for::<B>()]})
    }
}

schema!(Megabytes, f64, Some("Size"), |_| {
    or_text("number", r"[+0-9.]+\s*([KkMmGgTt][Ii]?[Bb]?)?")
});
schema!(Span, String, Some("Duration"), |_| json_schema!({
    "type": "string",
    "pattern": r"^\s*(([0-9]+-)?[0-9]+:[0-9]+:[0-9]+\s*|([+0-9.]+\s*[A-Za-z]+\s*)+)$",
    "examples": ["90s", "1h30m", "01:30:00"],
}));
schema!(Port, Either<u16, String>, Some("PortNumber"), |_| {
    or_text("integer", r"(auto|\+?[0-9]+)")
});

fn define(name: Option<&str>, schema: Schema, generator: &mut SchemaGenerator) -> Schema {
    let Some(name) = name else { return schema };
    generator
        .definitions_mut()
        .insert(name.to_owned(), schema.to_value());
    Schema::new_ref(format!("#{}/{name}", generator.settings().definitions_path))
}

/// Builds a schema for a value of this type, or text that matches the pattern.
pub(crate) fn or_text(kind: &str, pattern: &str) -> Schema {
    json_schema!({"type": [kind, "string"], "pattern": format!(r"^\s*{pattern}\s*$")})
}

/// The Python types omit shorthands, so that code can read a field without testing its type.
fn or_shorthand(usual: &Schema, mut shorthand: Schema) -> Schema {
    shorthand.insert("x-shorthand".to_owned(), true.into());
    json_schema!({"anyOf": [usual, shorthand, {"type": "null"}]})
}
