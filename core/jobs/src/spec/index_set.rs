//! A set of task indexes in Slurm's syntax, such as `1,3,7-20:2`.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt;

use caprock_model::Invalid;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::{Deserialize, Deserializer, Error, Visitor};
use serde::{Serialize, Serializer};

/// The indexes of an array. The set is never empty, and equal sets have the same text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexSet {
    /// In ascending order. The indexes are not listed, because a short text can name thousands.
    ranges: Vec<Range>,
}

/// Indexes at equal distances.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Range {
    first: u32,
    last: u32,
    step: u32,
    /// The number of indexes in the ranges before this one.
    position: u32,
}

impl Range {
    fn count(self) -> u32 {
        ((self.last - self.first) / self.step).saturating_add(1)
    }

    fn iter(self) -> impl Iterator<Item = u32> {
        (self.first..=self.last).step_by(self.step as usize)
    }
}

impl IndexSet {
    /// Parses a list of `INDEX`, `FIRST-LAST` and `FIRST-LAST:STEP`. Its parts may overlap.
    ///
    /// # Errors
    /// The text has another form, or names more indexes than a job can have tasks.
    pub fn parse(text: &str) -> Result<Self, Invalid> {
        let list = text.trim();
        let inner = list.strip_prefix('[').and_then(|it| it.strip_suffix(']'));
        let (mut ranges, mut named) = (Vec::new(), 0_u32);
        for part in inner.unwrap_or(list).split(',') {
            if !ranges.is_empty() && part.split(':').next() == Some("000") {
                let text = "a comma separates indexes: write thousands without one, as in 1-10000";
                return Err(Invalid(text.to_owned()));
            }
            let range = parse_range(part.trim())?;
            named = named.saturating_add(range.count());
            if named > COUNT_MAX {
                return Err(Invalid(format!(
                    "there are more than {COUNT_MAX} indexes: divide them among several jobs"
                )));
            }
            ranges.push(range);
        }
        // Each reader of a job parses its indexes, so the usual single range is not listed.
        if let [range] = ranges.as_mut_slice()
            && range.count() > 1
        {
            range.last -= (range.last - range.first) % range.step;
            return Ok(Self { ranges });
        }
        Ok(Self::compressed(
            ranges.into_iter().flat_map(Range::iter).collect(),
        ))
    }

    /// Returns the set of these indexes, unless there are none.
    pub fn of(indexes: BTreeSet<u32>) -> Option<Self> {
        (!indexes.is_empty()).then(|| Self::compressed(indexes))
    }

    fn compressed(indexes: BTreeSet<u32>) -> Self {
        let mut ranges: Vec<Range> = Vec::new();
        for (position, index) in (0..).zip(indexes) {
            match ranges.last_mut() {
                Some(range) if range.first == range.last => {
                    (range.last, range.step) = (index, index - range.last);
                    continue;
                }
                Some(range) if index - range.last == range.step => {
                    range.last = index;
                    continue;
                }
                // `1,5-9` is easier to read than `1,5,6-9`.
                Some(range) if range.count() == 2 && range.step > 1 => {
                    let moved = Range {
                        first: range.last,
                        last: index,
                        step: index - range.last,
                        position: position - 1,
                    };
                    (range.last, range.step) = (range.first, 1);
                    ranges.push(moved);
                    continue;
                }
                _ => {}
            }
            ranges.push(Range {
                first: index,
                last: index,
                step: 1,
                position,
            });
        }
        Self { ranges }
    }

    /// Returns the number of indexes.
    pub fn count(&self) -> u32 {
        self.ranges.last().map_or(0, |it| it.position + it.count())
    }

    /// Returns the indexes in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = u32> {
        self.ranges.iter().flat_map(|range| range.iter())
    }

    /// Returns the index at a position, counted from 0 in ascending order.
    pub fn get(&self, position: u32) -> Option<u32> {
        let after = self.ranges.partition_point(|it| it.position <= position);
        let range = self.ranges[..after].last()?;
        let offset = position - range.position;
        (offset < range.count()).then(|| range.first + offset * range.step)
    }

    /// Returns the position of an index, if the set contains it.
    pub fn position_of(&self, index: u32) -> Option<u32> {
        let after = self.ranges.partition_point(|it| it.first <= index);
        let range = self.ranges[..after].last()?;
        let offset = index - range.first;
        let is_member = index <= range.last && offset.is_multiple_of(range.step);
        is_member.then(|| range.position + offset / range.step)
    }
}

fn parse_range(part: &str) -> Result<Range, Invalid> {
    let invalid = |advice: &str| {
        let part = caprock_model::sizes::truncated(part, 64);
        Invalid(format!("invalid indexes '{part}': {advice}"))
    };
    if part.contains('%') {
        return Err(invalid("remove the limit after '%', and set 'max_running'"));
    }
    let number = |text: &str| {
        let is_plain = text.bytes().all(|it| it.is_ascii_digit());
        let number = text.parse::<u32>().ok().filter(|_| is_plain);
        number.ok_or_else(|| invalid("write numbers and ranges, such as 1-10 or 1,3,7-20:2"))
    };
    let (first, rest) = part.split_once('-').unwrap_or((part, part));
    let (last, step) = rest.split_once(':').unwrap_or((rest, "1"));
    let (first, last, step) = (number(first)?, number(last)?, number(step)?);
    if last < first {
        return Err(invalid("write the lower number first"));
    }
    if step == 0 {
        return Err(invalid("the step after ':' must be at least 1"));
    }
    Ok(Range {
        first,
        last,
        step,
        position: 0,
    })
}

impl fmt::Display for IndexSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for range in &self.ranges {
            let separator = if range.position == 0 { "" } else { "," };
            write!(f, "{separator}{}", range.first)?;
            match (range.count(), range.step) {
                (1, _) => {}
                (_, 1) => write!(f, "-{}", range.last)?,
                (2, _) => write!(f, ",{}", range.last)?,
                (_, step) => write!(f, "-{}:{step}", range.last)?,
            }
        }
        Ok(())
    }
}

impl Serialize for IndexSet {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for IndexSet {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Text;
        impl Visitor<'_> for Text {
            type Value = IndexSet;

            // A bare number is rejected, because it could mean an index or a number of tasks.
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(r#"indexes as text, such as "1-10", "1,3,7-20:2" or "5""#)
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<IndexSet, E> {
                IndexSet::parse(text).map_err(E::custom)
            }
        }
        deserializer.deserialize_any(Text)
    }
}

impl JsonSchema for IndexSet {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        "IndexSet".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        let part = r"\s*[0-9]+(-[0-9]+(:[0-9]+)?)?\s*";
        json_schema!({"type": "string", "pattern": format!(r"^\s*\[?{part}(,{part})*\]?\s*$")})
    }
}

/// Maximum number of tasks of a batch job.
pub const COUNT_MAX: u32 = 100_000;
/// Maximum number of instances of a service, whose evaluation reads all of them.
pub const INSTANCES_MAX: u32 = 10_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_sets_have_one_text() {
        for (text, normal) in [
            ("5", "5"),
            ("1-10", "1-10"),
            ("[0-3]", "0-3"),
            ("000,001", "0-1"),
            ("3, 1,2,2", "1-3"),
            ("1,3,7-20:2", "1,3,7-19:2"),
            ("1,5-9", "1,5-9"),
            ("0-15:4", "0-12:4"),
            ("2-9:5", "2,7"),
            ("2-4:5", "2"),
            ("0,4294967295", "0,4294967295"),
        ] {
            assert_eq!(IndexSet::parse(text).unwrap().to_string(), normal);
        }
    }

    #[test]
    fn every_small_set_maps_between_indexes_and_positions() {
        for bits in 1..1_u32 << 11 {
            let indexes: Vec<u32> = (0..11).filter(|it| bits >> it & 1 == 1).collect();
            let text = Vec::from_iter(indexes.iter().rev().map(u32::to_string)).join(",");
            let set = IndexSet::parse(&text).unwrap();
            assert_eq!(IndexSet::parse(&set.to_string()).unwrap(), set);
            assert_eq!(set.iter().collect::<Vec<_>>(), indexes);
            assert_eq!(set.count() as usize, indexes.len());
            for number in 0..12 {
                assert_eq!(set.get(number), indexes.get(number as usize).copied());
                let position = indexes.iter().position(|it| *it == number);
                assert_eq!(set.position_of(number).map(|it| it as usize), position);
            }
        }
    }

    #[test]
    fn invalid_sets_are_rejected_with_advice() {
        for (text, advice) in [
            ("", "such as 1-10"),
            ("1,", "such as 1-10"),
            ("-1", "such as 1-10"),
            ("+1", "such as 1-10"),
            ("5:2", "such as 1-10"),
            ("4294967296", "such as 1-10"),
            ("9-1", "lower number first"),
            ("1-9:0", "at least 1"),
            ("1-9%2", "max_running"),
            ("1-100,000", "thousands"),
            ("1-10,000:2", "thousands"),
            ("0-100000", "more than 100000"),
            ("0-4294967295", "more than 100000"),
        ] {
            let error = IndexSet::parse(text).unwrap_err().0;
            assert!(error.contains(advice), "{text}: {error}");
        }
        assert!(serde_json::from_str::<IndexSet>("5").is_err());
    }
}
