//! A serde adapter that fills in variables between the YAML parser and the fields of a job.
//!
//! It sees only scalars that the parser has already delimited, and passes each one on as one
//! scalar. A value therefore cannot add a field or a list element, and maps keep their order.
//!
//! A file without variables passes through it too, so that the use of one is rejected.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::fmt;
use std::rc::Rc;

use caprock_model::Invalid;
use serde::de::value::MapAccessDeserializer;
use serde::de::{DeserializeSeed, Error, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

use crate::Found;
use crate::values::{Site, Values};
use crate::variables::{FIELD, OPENING, without_variables};
use crate::yaml::{self, Mistake};

/// The maps whose keys are names that users choose.
pub(super) const NAMED_BY_USERS: [&str; 7] = [
    "env",
    "labels",
    "secrets",
    "files",
    "named_ports",
    "container_ports",
    "port_variables",
];

thread_local! {
    /// The parser takes no `DeserializeSeed` for a file with several documents.
    static VALUES: RefCell<Option<Rc<Values>>> = RefCell::default();
}

/// Parses the jobs of a file. An entry that has only `variables` is `None`.
pub(super) fn parse(
    text: &str,
    values: Option<&Rc<Values>>,
) -> Result<Vec<(usize, Entry)>, Mistake> {
    VALUES.set(values.cloned());
    let entries = yaml::parse(text);
    VALUES.take();
    entries.map_err(|mistake| match values {
        Some(values) => values.locate(text, mistake),
        None => mistake,
    })
}

/// A job, or nothing if the entry only declares variables.
pub(super) struct Entry(pub Option<Found>);

impl<'de> Deserialize<'de> for Entry {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(EntryVisitor)
    }
}

struct EntryVisitor;

impl<'de> Visitor<'de> for EntryVisitor {
    type Value = Entry;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("fields written as 'name: value', one per line")
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Entry, A::Error> {
        let values = VALUES.with_borrow(Option::clone);
        let state = State {
            has_variables: values.is_some(),
            values: values.unwrap_or_default(),
            ..State::default()
        };
        let map = Filling::value(map, &state);
        match Found::deserialize(MapAccessDeserializer::new(map)) {
            Ok(mut found) => {
                found.unknown.retain(|field| field != FIELD);
                Ok(Entry(Some(found)))
            }
            // Both passes accept the declarations, so the error is the missing name.
            Err(_) if state.declares.get() && !state.has_fields.get() => Ok(Entry(None)),
            Err(error) => Err(error),
        }
    }
}

#[derive(Default)]
struct State {
    has_variables: bool,
    values: Rc<Values>,
    /// The keys from the job down to the current value.
    path: RefCell<Vec<String>>,
    /// The keys of the maps from the job down to the current value.
    keys: RefCell<Vec<BTreeSet<String>>>,
    declares: Cell<bool>,
    has_fields: Cell<bool>,
}

/// What a scalar is read as.
#[derive(Clone, Copy)]
enum Target {
    Key,
    /// Whatever the parser finds, which for a placeholder is text.
    Any,
    /// The same, in a list.
    Element,
    Boolean,
    Integer,
}

/// Wraps a deserializer, a visitor, a seed, a list or a map.
struct Filling<'a, T> {
    inner: T,
    state: &'a State,
    target: Target,
}

impl<'a, T> Filling<'a, T> {
    fn value(inner: T, state: &'a State) -> Self {
        Self::new(inner, state, Target::Any)
    }

    fn new(inner: T, state: &'a State, target: Target) -> Self {
        Self {
            inner,
            state,
            target,
        }
    }
}

macro_rules! forward {
    ($($method:ident($($argument:ident: $type:ty),*))*) => {$(
        fn $method<V>(self, $($argument: $type,)* visitor: V) -> Result<V::Value, D::Error>
        where
            V: Visitor<'de>,
        {
            self.inner.$method($($argument,)* Filling::new(visitor, self.state, self.target))
        }
    )*};
}

/// The parser would reject a placeholder in these types before a visitor sees it.
macro_rules! convert {
    ($target:expr, $($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
            match self.state.has_variables {
                true => self.inner.deserialize_any(Filling::new(visitor, self.state, $target)),
                false => self.inner.$method(visitor),
            }
        }
    )*};
}

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Filling<'_, D> {
    type Error = D::Error;

    forward! {
        deserialize_any() deserialize_f32() deserialize_f64() deserialize_char() deserialize_str()
        deserialize_string() deserialize_bytes() deserialize_byte_buf() deserialize_option()
        deserialize_unit() deserialize_seq() deserialize_map() deserialize_identifier()
        deserialize_unit_struct(name: &'static str)
        deserialize_newtype_struct(name: &'static str)
        deserialize_tuple(length: usize)
        deserialize_tuple_struct(name: &'static str, length: usize)
        deserialize_struct(name: &'static str, fields: &'static [&'static str])
    }

    convert!(Target::Boolean, deserialize_bool);
    convert!(Target::Integer, deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64);
    convert!(Target::Integer, deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64);

    /// The enums of a job are choices among words.
    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        if !self.state.has_variables {
            return self.inner.deserialize_enum(name, variants, visitor);
        }
        visitor.visit_enum(serde::de::value::StringDeserializer::new(
            String::deserialize(self)?,
        ))
    }

    /// Defaults and unknown fields are not filled in.
    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.inner.deserialize_ignored_any(visitor)
    }
}

macro_rules! pass {
    ($($method:ident($type:ty))*) => {$(
        fn $method<E: Error>(self, value: $type) -> Result<V::Value, E> {
            self.inner.$method(value)
        }
    )*};
}

impl<'de, V: Visitor<'de>> Visitor<'de> for Filling<'_, V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.expecting(f)
    }

    pass! { visit_bool(bool) visit_i64(i64) visit_u64(u64) visit_f64(f64) }
    pass! { visit_i128(i128) visit_u128(u128) }

    fn visit_str<E: Error>(self, text: &str) -> Result<V::Value, E> {
        if !self.state.has_variables {
            let text = without_variables(text).map_err(E::custom)?;
            return self.inner.visit_string(text);
        }
        let (state, is_element) = (self.state, matches!(self.target, Target::Element));
        let fill = || state.fill(text, is_element).map_err(E::custom);
        let target = match state.is_at_switch() && text.contains(OPENING) {
            true if matches!(self.target, Target::Any) => Target::Boolean,
            _ => self.target,
        };
        match target {
            Target::Key => self
                .inner
                .visit_string(state.enter(text).map_err(E::custom)?),
            Target::Any | Target::Element => self.inner.visit_string(fill()?),
            Target::Boolean => match fill()?.trim().to_ascii_lowercase().as_str() {
                "true" | "yes" | "on" | "y" => self.inner.visit_bool(true),
                "false" | "no" | "off" | "n" => self.inner.visit_bool(false),
                other => Err(E::custom(format!("write true or false, not '{other}'"))),
            },
            Target::Integer => {
                let text = fill()?;
                let invalid = |_| E::custom(format!("write a whole number, not '{text}'"));
                self.inner.visit_i64(text.trim().parse().map_err(invalid)?)
            }
        }
    }

    fn visit_unit<E: Error>(self) -> Result<V::Value, E> {
        self.inner.visit_unit()
    }

    fn visit_none<E: Error>(self) -> Result<V::Value, E> {
        self.inner.visit_none()
    }

    fn visit_some<D: Deserializer<'de>>(self, inner: D) -> Result<V::Value, D::Error> {
        let inner = Filling::new(inner, self.state, self.target);
        self.inner.visit_some(inner)
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, inner: D) -> Result<V::Value, D::Error> {
        let inner = Filling::new(inner, self.state, self.target);
        self.inner.visit_newtype_struct(inner)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, list: A) -> Result<V::Value, A::Error> {
        self.inner.visit_seq(Filling::value(list, self.state))
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<V::Value, A::Error> {
        self.state.keys.borrow_mut().push(BTreeSet::new());
        let value = self.inner.visit_map(Filling::value(map, self.state));
        self.state.keys.borrow_mut().pop();
        value
    }
}

impl State {
    /// Calls `decide` with the current path within its container, which may be a sidecar.
    fn at<T>(&self, decide: impl FnOnce(&[&str]) -> T) -> T {
        let path = self.path.borrow();
        let path = Vec::from_iter(path.iter().map(String::as_str));
        decide(path.strip_prefix(&["sidecars"]).unwrap_or(&path))
    }

    /// Returns whether the value is a section that `true` and `false` can stand for.
    fn is_at_switch(&self) -> bool {
        self.at(|path| matches!(path, ["service" | "identity"]))
    }

    fn fill(&self, text: &str, is_element: bool) -> Result<String, Invalid> {
        let site = self.at(|path| match path {
            ["env" | "files", _, "template"] | ["args", "template"] => Site::Template,
            ["command"] if is_element => Site::Text,
            ["command"] | ["health", "command"] | ["service", "health", "command"] => {
                Site::ShellCommand
            }
            ["env" | "labels" | "files", _] | ["files", _, "text"] | ["args"] => Site::Text,
            ["service", "routes"] => Site::Route,
            _ => Site::Setting,
        });
        self.values.fill(text, site)
    }

    /// Records the key whose value follows, and returns it with its variables filled in.
    fn enter(&self, key: &str) -> Result<String, Invalid> {
        match key {
            _ if !self.path.borrow().is_empty() => {}
            FIELD => self.declares.set(true),
            _ => self.has_fields.set(true),
        }
        let is_users_name = self.at(|path| match path {
            [field] => NAMED_BY_USERS.contains(field),
            path => path == ["identity", "audiences"],
        });
        let key = match is_users_name {
            true => self.values.fill(key, Site::Setting)?,
            false if key.contains(OPENING) => {
                let text = "a variable cannot stand for the name of a field";
                return Err(Invalid(text.to_owned()));
            }
            false => key.to_owned(),
        };
        // The parser has compared the keys as they are written.
        let mut keys = self.keys.borrow_mut();
        if keys
            .last_mut()
            .is_some_and(|keys| !keys.insert(key.clone()))
        {
            return Err(Invalid(format!(
                "'{key}' is set twice: remove one of the two"
            )));
        }
        self.path.borrow_mut().push(key.clone());
        Ok(key)
    }
}

impl<'de, S: DeserializeSeed<'de>> DeserializeSeed<'de> for Filling<'_, S> {
    type Value = S::Value;

    fn deserialize<D: Deserializer<'de>>(self, inner: D) -> Result<S::Value, D::Error> {
        let inner = Filling::new(inner, self.state, self.target);
        self.inner.deserialize(inner)
    }
}

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for Filling<'_, A> {
    type Error = A::Error;

    fn next_element_seed<S>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error>
    where
        S: DeserializeSeed<'de>,
    {
        let seed = Filling::new(seed, self.state, Target::Element);
        self.inner.next_element_seed(seed)
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Filling<'_, A> {
    type Error = A::Error;

    fn next_key_seed<S>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error>
    where
        S: DeserializeSeed<'de>,
    {
        let seed = Filling::new(seed, self.state, Target::Key);
        self.inner.next_key_seed(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        let value = self.inner.next_value_seed(Filling::value(seed, self.state));
        self.state.path.borrow_mut().pop();
        value
    }
}
