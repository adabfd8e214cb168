//! Searches, sorts and pages a list. Only the rows of the requested page are converted to JSON.
//!
//! | Parameter | Meaning |
//! |---|---|
//! | `q` | words that must all occur in a row, in any case |
//! | `state` | states to keep, separated by commas |
//! | `sort` | a column, with `-` before it for descending order |
//! | `offset`, `limit` | the page |

use std::borrow::Cow;
use std::cmp::Ordering;

use caprock_http::{Reply, reply};
use serde_json::{Value, json};

use super::{Built, Parameters, tally};

const LIMIT_DEFAULT: usize = 50;
const LIMIT_MAX: usize = 500;
const WORDS_MAX: usize = 16;

/// The value by which a row is sorted.
#[derive(Debug)]
pub enum Key<'a> {
    Number(f64),
    Text(Cow<'a, str>),
}

impl<'a> Key<'a> {
    pub fn text(text: impl Into<Cow<'a, str>>) -> Self {
        Self::Text(text.into())
    }

    fn compare(&self, other: &Self) -> Ordering {
        match (self, other) {
            (Self::Number(a), Self::Number(b)) => a.total_cmp(b),
            (Self::Text(a), Self::Text(b)) => natural_order(a.as_bytes(), b.as_bytes()),
            (Self::Number(_), Self::Text(_)) => Ordering::Less,
            (Self::Text(_), Self::Number(_)) => Ordering::Greater,
        }
    }
}

/// An object in a list.
pub trait Row {
    /// The columns that can be sorted. The first entry is the default order.
    const COLUMNS: &'static [&'static str];

    fn state(&self) -> &str;
    /// Returns the text that a search matches against.
    fn text(&self) -> String;
    /// Returns the value of one of [`Row::COLUMNS`].
    fn key(&self, column: &str) -> Key<'_>;
    fn to_json(&self) -> Value;
}

/// Builds the page that the parameters request. Rows with equal keys keep their order, so that
/// pages neither overlap nor leave gaps.
pub fn page<R: Row>(rows: impl Iterator<Item = R>, parameters: &Parameters) -> Built {
    let text = |name: &str| parameters.get(name).map_or("", String::as_str);
    let (column, descending) = order::<R>(text("sort"))?;
    let offset = number(parameters, "offset")?.unwrap_or(0);
    let limit = number(parameters, "limit")?.unwrap_or(LIMIT_DEFAULT);
    if !(1..=LIMIT_MAX).contains(&limit) {
        return Err(invalid(format!("limit must be from 1 to {LIMIT_MAX}")));
    }
    let search = text("q").to_lowercase();
    let words: Vec<&str> = search.split_whitespace().collect();
    if words.len() > WORDS_MAX {
        return Err(invalid(format!("A search has at most {WORDS_MAX} words")));
    }

    let mut rows: Vec<R> = rows.collect();
    let total = rows.len();
    if !words.is_empty() {
        rows.retain(|row| {
            let text = row.text().to_lowercase();
            words.iter().all(|word| text.contains(word))
        });
    }
    let states = tally(rows.iter().map(R::state));
    let wanted = text("state");
    if !wanted.is_empty() {
        rows.retain(|row| wanted.split(',').any(|state| state == row.state()));
    }

    let matched = rows.len();
    // A list that shrinks while its last page is open shows the new last page.
    let offset = match offset < matched {
        true => offset,
        false => matched.saturating_sub(1) / limit * limit,
    };
    let keys: Vec<Key<'_>> = rows.iter().map(|row| row.key(column)).collect();
    let compare = |a: &usize, b: &usize| match descending {
        true => keys[*b].compare(&keys[*a]).then(a.cmp(b)),
        false => keys[*a].compare(&keys[*b]).then(a.cmp(b)),
    };
    let mut indexes: Vec<usize> = (0..matched).collect();
    if offset + limit < matched {
        indexes.select_nth_unstable_by(offset + limit, compare);
        indexes.truncate(offset + limit);
    }
    if offset > 0 {
        indexes.select_nth_unstable_by(offset, compare);
    }
    let shown = &mut indexes[offset..];
    shown.sort_unstable_by(compare);
    Ok(json!({
        "rows": shown.iter().map(|at| rows[*at].to_json()).collect::<Value>(),
        "total": total,
        "matched": matched,
        "states": states,
        "offset": offset,
        "limit": limit,
        "sort": format!("{}{column}", if descending { "-" } else { "" }),
    }))
}

fn order<R: Row>(sort: &str) -> Result<(&str, bool), Box<Reply>> {
    let sort = if sort.is_empty() { R::COLUMNS[0] } else { sort };
    let column = sort.strip_prefix('-').unwrap_or(sort);
    let known = R::COLUMNS.iter().map(|name| name.trim_start_matches('-'));
    let known: Vec<&str> = known.collect();
    match known.contains(&column) {
        true => Ok((column, column != sort)),
        false => Err(invalid(format!(
            "Cannot sort by '{column}': expecting one of {}",
            known.join(", ")
        ))),
    }
}

fn number(parameters: &Parameters, name: &str) -> Result<Option<usize>, Box<Reply>> {
    let parse = |text: &String| {
        let number = text.parse();
        number.map_err(|_| invalid(format!("{name} must be a whole number, not '{text}'")))
    };
    parameters.get(name).map(parse).transpose()
}

fn invalid(text: String) -> Box<Reply> {
    Box::new(reply::bad_request(text))
}

/// Orders runs of digits by their value, so that `node-2` precedes `node-10`, and ignores case.
fn natural_order(mut a: &[u8], mut b: &[u8]) -> Ordering {
    let digits = |text: &[u8]| text.iter().take_while(|it| it.is_ascii_digit()).count();
    while let ([x, rest_of_a @ ..], [y, rest_of_b @ ..]) = (a, b) {
        let order;
        if x.is_ascii_digit() && y.is_ascii_digit() {
            let (m, n) = (digits(a), digits(b));
            order = (m, &a[..m]).cmp(&(n, &b[..n]));
            (a, b) = (&a[m..], &b[n..]);
        } else {
            order = x.to_ascii_lowercase().cmp(&y.to_ascii_lowercase());
            (a, b) = (rest_of_a, rest_of_b);
        }
        if order.is_ne() {
            return order;
        }
    }
    a.len().cmp(&b.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Host(u32);

    impl Row for Host {
        const COLUMNS: &'static [&'static str] = &["name", "parity"];

        fn state(&self) -> &str {
            ["even", "odd"][self.0 as usize % 2]
        }

        fn text(&self) -> String {
            format!("Größe node-{}", self.0)
        }

        fn key(&self, column: &str) -> Key<'_> {
            match column {
                "name" => Key::text(self.text()),
                _ => Key::Number(f64::from(self.0 % 2)),
            }
        }

        fn to_json(&self) -> Value {
            self.0.into()
        }
    }

    fn list(query: &str) -> Built {
        page((1..=120).map(Host), &caprock_http::query::parse(query))
    }

    fn rows(query: &str) -> Vec<u32> {
        serde_json::from_value(list(query).unwrap()["rows"].take()).unwrap()
    }

    #[test]
    fn numbers_in_names_are_sorted_by_value() {
        assert_eq!(rows("offset=8&limit=3"), [9, 10, 11]);
        assert_eq!(rows("sort=-name&limit=2"), [120, 119]);
    }

    #[test]
    fn pages_cover_rows_with_equal_keys_exactly_once() {
        let pages = [0, 50, 100].map(|offset| rows(&format!("sort=-parity&offset={offset}")));
        let expected = (1..=120).step_by(2).chain((2..=120).step_by(2));
        assert_eq!(pages.concat(), expected.collect::<Vec<_>>());
    }

    #[test]
    fn states_are_counted_after_the_search_and_before_the_filter() {
        let page = list("q=GRÖßE+node-11&state=even").unwrap();
        assert_eq!(page["rows"], json!([110, 112, 114, 116, 118]));
        assert_eq!(page["states"], json!({"even": 5, "odd": 6}));
        assert_eq!([&page["matched"], &page["total"]], [5, 120]);
    }

    #[test]
    fn offset_beyond_the_end_gives_the_last_page() {
        assert_eq!(rows(&format!("offset={}", usize::MAX))[0], 101);
        assert!(rows("q=nothing&offset=50").is_empty());
    }

    #[test]
    fn invalid_parameters_are_rejected() {
        for query in ["sort=size", "limit=0", "limit=501", "offset=-1"] {
            assert_eq!(list(query).unwrap_err().status(), 400, "{query}");
        }
    }
}
