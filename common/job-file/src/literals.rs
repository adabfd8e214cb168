//! Keeps the spelling of unquoted values in fields that take text or something else. YAML has to
//! guess their type, and would turn the command `yes` into `true` and the version `1.10` into 1.1.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;

use serde::de::{Error, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_saphyr::Spanned;

use crate::doubts::NULLS;
use crate::yaml;

/// The fields of a job in which the type is guessed.
#[derive(Deserialize)]
pub(super) struct Untyped {
    command: Option<Spanned<Node>>,
    after: Option<Spanned<Node>>,
    inputs: Option<Spanned<Node>>,
    fetch: Option<Spanned<Node>>,
    env: Option<Node>,
    args: Option<Node>,
    values: Option<Node>,
    sidecars: Option<Node>,
}

enum Node {
    /// A boolean or a number, with the text that a variable gets from it unless it is quoted.
    Literal(Option<String>),
    Null,
    Text,
    List(Vec<Spanned<Node>>),
    Map(Vec<(String, Spanned<Node>)>),
}

impl Node {
    fn entries(&self) -> &[(String, Spanned<Self>)] {
        match self {
            Self::Map(entries) => entries,
            _ => &[],
        }
    }

    fn elements(&self) -> &[Spanned<Self>] {
        match self {
            Self::List(elements) => elements,
            _ => &[],
        }
    }

    /// Returns the items of a list, for which a single map may stand.
    fn items(&self) -> impl Iterator<Item = &Self> {
        self.elements().iter().map(|it| &it.value).chain([self])
    }
}

impl Untyped {
    fn of_sidecars(&self, field: &'static str) -> impl Iterator<Item = &Node> {
        let sidecars = self.sidecars.iter().flat_map(Node::items);
        let entries = sidecars.flat_map(Node::entries);
        entries
            .filter(move |it| it.0 == field)
            .map(|it| &it.1.value)
    }

    /// Returns the values in `env` of the job and its sidecars.
    fn variables(&self) -> impl Iterator<Item = &Spanned<Node>> {
        let maps = self.env.iter().chain(self.of_sidecars("env"));
        maps.flat_map(Node::entries).map(|(_, value)| value)
    }

    /// Returns the places in the file that need quotes.
    fn literals<'a>(&'a self, text: &'a str) -> impl Iterator<Item = Range<usize>> + 'a {
        let fields = [&self.command, &self.after, &self.inputs, &self.fetch]
            .into_iter()
            .flatten();
        let fields = fields.filter(|it| matches!(it.value, Node::Literal(_)));
        let lists = (self.args.iter().chain(&self.values)).chain(self.of_sidecars("args"));
        let jobs = self.after.iter().chain(&self.inputs);
        let lists = lists.chain(jobs.map(|it| &it.value));
        let variables = self
            .variables()
            .chain(lists.flat_map(Node::elements))
            .filter(|it| {
                let written = place(it).and_then(|range| text.get(range));
                match &it.value {
                    // An alias may use the same value in a field that accepts no quotes.
                    Node::Literal(unquoted) => unquoted.as_deref() != written,
                    Node::Null => written.is_some_and(|it| NULLS.contains(&it)),
                    Node::Text | Node::List(_) | Node::Map(_) => false,
                }
            });
        fields.chain(variables).filter_map(place)
    }
}

fn place(node: &Spanned<Node>) -> Option<Range<usize>> {
    let span = node.defined.span();
    let start = usize::try_from(span.byte_offset()?).ok()?;
    Some(start..start + usize::try_from(span.byte_len()?).ok()?)
}

/// Replaces each `null` in `env` of a JSON file with empty text, which is how the API reads it.
pub(super) fn empty_json_nulls(text: &str) -> String {
    let mut changed = text.to_owned();
    if !text.contains("null") || !yaml::is_json(text) {
        return changed;
    }
    // Ignore parse errors here, because the pass that parses typed jobs reports them.
    let jobs = yaml::parse_untyped::<Untyped>(text).unwrap_or_default();
    for range in jobs.iter().flat_map(Untyped::variables).filter_map(place) {
        if text.get(range.clone()) == Some("null") {
            // The same length keeps the other places valid.
            changed.replace_range(range, "\"\"  ");
        }
    }
    changed
}

/// Puts quotes around the values that must stay text. Line numbers do not change.
pub(super) fn quote(text: &str, jobs: &[Untyped]) -> String {
    let ranges = jobs.iter().flat_map(|job| job.literals(text));
    let positions = ranges.flat_map(|range| [range.start, range.end]);
    let (mut quoted, mut copied) = (String::with_capacity(text.len()), 0);
    for position in positions.collect::<BTreeSet<usize>>() {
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
        fn $method<E: Error>(self, value: $type) -> Result<Node, E> {
            Ok(Node::Literal(Some(value.to_string())))
        }
    )*};
}

impl<'de> Visitor<'de> for Shape {
    type Value = Node;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    literal! { visit_bool(bool) visit_i64(i64) visit_u64(u64) }

    fn visit_i128<E: Error>(self, _: i128) -> Result<Node, E> {
        Ok(Node::Literal(None))
    }

    fn visit_u128<E: Error>(self, _: u128) -> Result<Node, E> {
        Ok(Node::Literal(None))
    }

    fn visit_f64<E: Error>(self, _: f64) -> Result<Node, E> {
        Ok(Node::Literal(None))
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
