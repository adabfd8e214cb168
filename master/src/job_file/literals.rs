//! Keeps the spelling of unquoted values in fields that take text or something else. YAML has to
//! guess their type, and would turn the command `yes` into `true` and the version `1.10` into 1.1.

use std::collections::BTreeSet;
use std::fmt;

use serde::de::{Error, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_saphyr::Spanned;

/// The fields of a job in which the type is guessed.
#[derive(Deserialize)]
pub(super) struct Untyped {
    command: Option<Spanned<Node>>,
    after: Option<Spanned<Node>>,
    fetch: Option<Spanned<Node>>,
    env: Option<Node>,
    sidecars: Option<Node>,
}

enum Node {
    /// A boolean or a number.
    Literal,
    Null,
    Text,
    List(Vec<Node>),
    Map(Vec<(String, Spanned<Node>)>),
}

impl Node {
    fn entries(&self) -> &[(String, Spanned<Self>)] {
        match self {
            Self::Map(entries) => entries,
            _ => &[],
        }
    }

    /// Returns the items of a list, for which a single one may stand.
    fn items(&self) -> &[Self] {
        match self {
            Self::List(items) => items,
            one => std::slice::from_ref(one),
        }
    }
}

impl Untyped {
    fn literals(&self) -> impl Iterator<Item = &Spanned<Node>> {
        let fields = [&self.command, &self.after, &self.fetch]
            .into_iter()
            .flatten();
        let sidecars = self.sidecars.iter().flat_map(Node::items);
        let of_sidecars = sidecars.flat_map(Node::entries).filter(|it| it.0 == "env");
        let maps = self.env.iter().chain(of_sidecars.map(|it| &it.1.value));
        let variables = maps.flat_map(Node::entries).map(|(_, value)| value);
        let variables = variables.filter(|it| matches!(it.value, Node::Literal | Node::Null));
        fields
            .filter(|it| matches!(it.value, Node::Literal))
            .chain(variables)
    }
}

/// Puts quotes around the values that must stay text. Line numbers do not change.
pub(super) fn quote(text: &str, jobs: &[Untyped]) -> String {
    let ranges = jobs
        .iter()
        .flat_map(Untyped::literals)
        .filter_map(|literal| {
            let span = literal.defined.span();
            let start = usize::try_from(span.byte_offset()?).ok()?;
            let end = start + usize::try_from(span.byte_len()?).ok()?;
            // An empty value has no text of its own.
            let is_written = matches!(literal.value, Node::Literal)
                || matches!(text.get(start..end)?, "~" | "null" | "Null" | "NULL");
            is_written.then_some([start, end])
        });
    let (mut quoted, mut copied) = (String::with_capacity(text.len()), 0);
    for position in ranges.flatten().collect::<BTreeSet<usize>>() {
        let Some(part) = text.get(copied..position) else {
            return text.to_owned();
        };
        quoted.extend([part, "\""]);
        copied = position;
    }
    quoted + &text[copied..]
}

impl<'de> Deserialize<'de> for Node {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Shape)
    }
}

struct Shape;

macro_rules! literal {
    ($($method:ident($type:ty))*) => {$(
        fn $method<E: Error>(self, _: $type) -> Result<Node, E> {
            Ok(Node::Literal)
        }
    )*};
}

impl<'de> Visitor<'de> for Shape {
    type Value = Node;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    literal! {
        visit_bool(bool) visit_i64(i64) visit_u64(u64) visit_i128(i128) visit_u128(u128)
        visit_f64(f64)
    }

    fn visit_unit<E: Error>(self) -> Result<Node, E> {
        Ok(Node::Null)
    }

    fn visit_str<E: Error>(self, _: &str) -> Result<Node, E> {
        Ok(Node::Text)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Node, A::Error> {
        let items = std::iter::from_fn(|| list.next_element().transpose());
        items.collect::<Result<_, _>>().map(Node::List)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Node, A::Error> {
        let entries = std::iter::from_fn(|| map.next_entry().transpose());
        entries.collect::<Result<_, _>>().map(Node::Map)
    }
}
