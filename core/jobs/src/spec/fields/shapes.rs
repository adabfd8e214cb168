//! Parses fields that accept several forms: a string or a list, or a map or a list.

use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;

use caprock_model::{Invalid, shell};
use serde::de::value::{MapAccessDeserializer, SeqAccessDeserializer};
use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};

use crate::spec::{Variable, dotenv};

/// Deserializes a string, and treats a missing value as the empty string.
pub(crate) fn text<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}

/// Deserializes an optional name that may also be written as a number.
pub(crate) fn name_or_number<'de, D>(deserializer: D) -> Result<Option<String>, D::Error>
where
    D: Deserializer<'de>,
{
    struct Name;
    impl Visitor<'_> for Name {
        type Value = Option<String>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a name in quotes, or a number")
        }

        fn visit_unit<E: Error>(self) -> Result<Option<String>, E> {
            Ok(None)
        }

        fn visit_str<E: Error>(self, text: &str) -> Result<Option<String>, E> {
            Ok(Some(text.to_owned()))
        }

        fn visit_u64<E: Error>(self, number: u64) -> Result<Option<String>, E> {
            Ok(Some(number.to_string()))
        }

        fn visit_i64<E: Error>(self, number: i64) -> Result<Option<String>, E> {
            Ok(Some(number.to_string()))
        }
    }
    deserializer.deserialize_any(Name)
}

/// Deserializes a shell command. A list is a program with its arguments, which are quoted so that
/// the shell passes them on unchanged.
pub(crate) fn command<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    struct Command;
    impl<'de> Visitor<'de> for Command {
        type Value = String;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a shell command in quotes, or a list such as [echo, hello]")
        }

        fn visit_str<E: Error>(self, text: &str) -> Result<String, E> {
            Ok(text.to_owned())
        }

        fn visit_seq<A: SeqAccess<'de>>(self, list: A) -> Result<String, A::Error> {
            let words = Vec::<String>::deserialize(SeqAccessDeserializer::new(list))?;
            // YAML also reads the shell test `[ -f file ]` as a list of one element.
            if let [only] = &words[..]
                && only.contains(char::is_whitespace)
            {
                return Err(A::Error::custom(format!(
                    "this list would run a program named '{only}': write each argument as an \
                     element of its own, or the whole command in quotes"
                )));
            }
            let words: Vec<String> = words.iter().map(|word| shell::word(word)).collect();
            Ok(words.join(" "))
        }
    }
    deserializer.deserialize_any(Command)
}

/// Deserializes a list, and accepts a single string or map as a list of one.
pub(crate) fn one_or_many<'de, D, T>(deserializer: D) -> Result<Vec<T>, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de>,
{
    struct List<T>(PhantomData<T>);
    impl<'de, T: Deserialize<'de>> Visitor<'de> for List<T> {
        type Value = Vec<T>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a value in quotes, or a list such as [first, second]")
        }

        fn visit_unit<E: Error>(self) -> Result<Vec<T>, E> {
            Ok(Vec::new())
        }

        fn visit_str<E: Error>(self, text: &str) -> Result<Vec<T>, E> {
            T::deserialize(serde::de::value::StrDeserializer::new(text)).map(|one| vec![one])
        }

        fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Vec<T>, A::Error> {
            T::deserialize(MapAccessDeserializer::new(map)).map(|one| vec![one])
        }

        fn visit_seq<A: SeqAccess<'de>>(self, list: A) -> Result<Vec<T>, A::Error> {
            Vec::deserialize(SeqAccessDeserializer::new(list))
        }
    }
    deserializer.deserialize_any(List(PhantomData))
}

/// The value of a map that may also be written as a list.
pub(crate) trait PairValue: From<String> {
    /// Returns what an element of the list sets.
    fn pairs_in(element: &str) -> Result<BTreeMap<String, String>, Invalid>;
}

impl PairValue for String {
    fn pairs_in(element: &str) -> Result<BTreeMap<String, String>, Invalid> {
        let missing = || Invalid(format!("'{element}' has no value: write {element}=value"));
        let (name, value) = element.split_once('=').ok_or_else(missing)?;
        Ok([(name.to_owned(), value.to_owned())].into())
    }
}

impl PairValue for Variable {
    fn pairs_in(element: &str) -> Result<BTreeMap<String, String>, Invalid> {
        dotenv::parse_entry(element)
    }
}

/// Deserializes a map of strings, or a list of `NAME=value` as in compose files.
pub(crate) fn environment<'de, D, T>(deserializer: D) -> Result<BTreeMap<String, T>, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de> + PairValue,
{
    struct Pairs<T>(PhantomData<T>);
    impl<'de, T: Deserialize<'de> + PairValue> Visitor<'de> for Pairs<T> {
        type Value = BTreeMap<String, T>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a map such as {NAME: value}, or a list such as [NAME=value]")
        }

        fn visit_unit<E: Error>(self) -> Result<Self::Value, E> {
            Ok(BTreeMap::new())
        }

        fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Self::Value, A::Error> {
            BTreeMap::deserialize(MapAccessDeserializer::new(map))
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Self::Value, A::Error> {
            let mut pairs = BTreeMap::new();
            while let Some(Element::<T>(entries, _)) = list.next_element()? {
                for (name, value) in entries {
                    if pairs.insert(name.clone(), value.into()).is_some() {
                        let text = format!("'{name}' is set twice: remove one of the two");
                        return Err(A::Error::custom(text));
                    }
                }
            }
            Ok(pairs)
        }
    }
    deserializer.deserialize_any(Pairs(PhantomData))
}

/// One `NAME=value` of a list.
struct Element<T>(BTreeMap<String, String>, PhantomData<T>);

impl<'de, T: PairValue> Deserialize<'de> for Element<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Assignment<T>(PhantomData<T>);
        impl<T: PairValue> Visitor<'_> for Assignment<T> {
            type Value = Element<T>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an element such as NAME=value")
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<Element<T>, E> {
                Ok(Element(T::pairs_in(text).map_err(E::custom)?, PhantomData))
            }
        }
        deserializer.deserialize_any(Assignment(PhantomData))
    }
}

/// Deserializes an optional section, for which `true` selects the defaults.
pub(crate) fn section<'de, D, T>(deserializer: D) -> Result<Option<T>, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de> + Default,
{
    struct Section<T>(PhantomData<T>);
    impl<'de, T: Deserialize<'de> + Default> Visitor<'de> for Section<T> {
        type Value = Option<T>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("true, or fields such as {parallel: 2}")
        }

        fn visit_unit<E: Error>(self) -> Result<Option<T>, E> {
            Ok(None)
        }

        fn visit_bool<E: Error>(self, enabled: bool) -> Result<Option<T>, E> {
            Ok(enabled.then(T::default))
        }

        fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Option<T>, A::Error> {
            T::deserialize(MapAccessDeserializer::new(map)).map(Some)
        }
    }
    deserializer.deserialize_any(Section(PhantomData))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn arguments_of_a_list_are_not_interpreted_by_the_shell() {
        let list = json!([
            "env",
            "A=b",
            "it's",
            "$HOME",
            "",
            "a b",
            "--out=/tmp/*",
            "./run.sh"
        ]);
        let expected = r"env 'A=b' 'it'\''s' '$HOME' '' 'a b' '--out=/tmp/*' ./run.sh";
        assert_eq!(command(list).unwrap(), expected);
        let error = command(json!(["echo hi"])).unwrap_err().to_string();
        assert!(error.contains("write each argument"), "{error}");
    }

    #[test]
    fn environment_list_splits_at_the_first_equals_sign() {
        let pairs = environment::<_, String>(json!(["URL=a?b=c", "EMPTY="])).unwrap();
        assert_eq!(json!(pairs), json!({"URL": "a?b=c", "EMPTY": ""}));
        assert!(environment::<_, String>(json!(["A=1", "A=2"])).is_err());
        assert!(environment::<_, String>(json!(["A"])).is_err());
    }

    #[test]
    fn only_variables_take_the_lines_of_a_dotenv_file() {
        let lines = json!(["# shop", "export A='1'", "B = 2"]);
        let variables = environment::<_, Variable>(lines).unwrap();
        assert_eq!(json!(variables), json!({"A": "1", "B": "2"}));
        let labels = environment::<_, String>(json!(["cost center=7"])).unwrap();
        assert_eq!(json!(labels), json!({"cost center": "7"}));
    }
}
