//! Output formats: tables for terminals, and JSON for scripts.

mod shorten;

use std::borrow::Cow;
use std::fmt::Display;
use std::io::{self, ErrorKind, Write};
use std::sync::atomic::{AtomicBool, Ordering};

use clap::ValueEnum;
use comfy_table::{ContentArrangement, Table, presets};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;
use serde::Serialize;

use shorten::shorten;

/// The maximum number of characters in a cell or a progress message. IDs, names and ordinary error
/// messages are shorter.
const TEXT_MAX: usize = 1024;

/// The values of `-o`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Columns for a terminal.
    #[default]
    Table,
    /// One JSON document on stdout.
    Json,
}

/// An item that a command prints, as a table row or a JSON object.
pub trait Row: Serialize {
    /// Column titles.
    const TITLES: &'static [&'static str];
    /// The position of the column TEAM, which a table has only if one of its rows has a team.
    const TEAM_COLUMN: usize = 1;
    /// The cell in that column of a row without a team.
    const NO_TEAM: &'static str = caprock_model::team::DEFAULT;
    /// This many columns at the end are each left out if all of their cells are empty.
    const OPTIONAL_COLUMNS: usize = 0;
    /// Returns one cell per title.
    fn cells(&self) -> Vec<String>;
    /// Returns the team that owns the item, unless that is the default team.
    fn team(&self) -> Option<&str> {
        None
    }
}

/// Prints the rows. If there are none, a notice goes to stderr, so that a pipe receives nothing.
pub fn print<R: Row>(format: Format, rows: &[R], what: &str) -> anyhow::Result<()> {
    match format {
        Format::Json => print_one(&rows),
        Format::Table if rows.is_empty() => {
            eprintln!("no {what}");
            Ok(())
        }
        Format::Table => {
            let (table, is_shortened) = table(rows);
            // Without the padding of the last column, one long message does not wrap all rows.
            let lines = table.lines().map(|line| format!("{} \n", line.trim_end()));
            write_out(String::from_iter(lines).as_bytes())?;
            if is_shortened {
                eprintln!("note: long values are shortened; -o json prints them in full");
            }
            Ok(())
        }
    }
}

/// Prints one value as a JSON document.
pub fn print_one(thing: &impl Serialize) -> anyhow::Result<()> {
    write_out(format!("{}\n", serde_json::to_string_pretty(thing)?).as_bytes())
}

/// Writes to stdout. A closed pipe, as with `head`, is not an error.
pub fn write_out(bytes: &[u8]) -> anyhow::Result<()> {
    let mut stdout = io::stdout().lock();
    match stdout.write_all(bytes).and_then(|()| stdout.flush()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => Err(error.into()),
        Err(_) => {
            IS_CLOSED.store(true, Ordering::Relaxed);
            Ok(())
        }
        Ok(()) => Ok(()),
    }
}

static IS_CLOSED: AtomicBool = AtomicBool::new(false);

/// Returns whether a write has found stdout closed, so that a command that follows something can
/// stop.
pub fn is_closed() -> bool {
    IS_CLOSED.load(Ordering::Relaxed)
}

/// Makes the process exit with status 0 as soon as the reader of stdout is gone. A command that
/// follows something may have nothing to write for hours, and so would not notice.
pub fn exit_when_closed() {
    std::thread::spawn(|| {
        let stdout = io::stdout();
        // Errors and hangups are reported without being requested.
        let mut watched = [PollFd::new(&stdout, PollFlags::empty())];
        while poll(&mut watched, None) == Err(Errno::INTR) {}
        if watched[0]
            .revents()
            .intersects(PollFlags::ERR | PollFlags::HUP)
        {
            std::process::exit(0);
        }
    });
}

/// Escapes control characters and bidirectional marks in user-supplied text, which a terminal would
/// otherwise interpret.
pub fn visible(text: &str) -> Cow<'_, str> {
    let is_obeyed = |letter: char| {
        let turns = matches!(letter, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        letter.is_control() || turns
    };
    if !text.contains(is_obeyed) {
        return text.into();
    }
    let mut shown = String::new();
    for letter in text.chars() {
        match is_obeyed(letter) {
            true => shown.extend(letter.escape_default()),
            false => shown.push(letter),
        }
    }
    shown.into()
}

/// Escapes text like `visible`, but keeps line breaks.
pub fn visible_lines(text: &str) -> String {
    let lines: Vec<Cow<'_, str>> = text.split('\n').map(visible).collect();
    lines.join("\n")
}

/// Escapes a message like `visible`, and shortens it if it is very long.
pub fn one_line(text: &str) -> String {
    shorten(&visible(text), TEXT_MAX).into_owned()
}

/// Escapes a text like `visible`, and shortens it so that it can stand beside an ID.
pub fn label(text: &str) -> String {
    const LABEL_MAX: usize = 60;
    shorten(&visible(text), LABEL_MAX).into_owned()
}

/// Returns the first paragraph of a message, without the statistics that Mesos appends.
pub fn first_paragraph(message: &str) -> &str {
    message.split("\n\n").next().unwrap_or_default()
}

/// One line of a description: a name and its value.
#[derive(Debug, Serialize)]
pub struct Fact {
    name: String,
    value: String,
}

impl Fact {
    /// Creates a line from a name and a value.
    pub fn new(name: &str, value: &(impl Display + ?Sized)) -> Self {
        Self {
            name: name.to_owned(),
            value: value.to_string(),
        }
    }
}

impl Row for Fact {
    const TITLES: &'static [&'static str] = &["WHAT", "VALUE"];

    fn cells(&self) -> Vec<String> {
        vec![self.name.clone(), self.value.clone()]
    }
}

/// Returns a table without rows, for a command whose columns vary.
pub fn empty_table() -> Table {
    let mut table = Table::new();
    table
        .load_style(presets::NOTHING)
        .set_content_arrangement(ContentArrangement::Disabled);
    table
}

/// Returns the table, and whether a cell had to be shortened.
fn table<R: Row>(rows: &[R]) -> (Table, bool) {
    let mut table = empty_table();
    let has_teams = rows.iter().any(|row| row.team().is_some());
    let cells: Vec<Vec<String>> = rows.iter().map(Row::cells).collect();
    let is_shown = |column: usize| {
        let is_required = column + R::OPTIONAL_COLUMNS < R::TITLES.len();
        is_required || cells.iter().any(|row| !row[column].is_empty())
    };
    let shown: Vec<usize> = (0..R::TITLES.len()).filter(|it| is_shown(*it)).collect();
    let mut titles: Vec<&str> = shown.iter().map(|it| R::TITLES[*it]).collect();
    if has_teams {
        titles.insert(R::TEAM_COLUMN, "TEAM");
    }
    table.set_header(titles);
    let mut is_shortened = false;
    for (row, cells) in rows.iter().zip(&cells) {
        let cells = shown.iter().filter_map(|it| cells.get(*it));
        let mut cells: Vec<&str> = cells.map(String::as_str).collect();
        if has_teams {
            cells.insert(R::TEAM_COLUMN, row.team().unwrap_or(R::NO_TEAM));
        }
        table.add_row(cells.into_iter().map(|cell| {
            let cell = visible(cell);
            let short = shorten(&cell, TEXT_MAX);
            is_shortened |= short != cell;
            short.into_owned()
        }));
    }
    (table, is_shortened)
}

/// Formats a number without trailing zeros: `4` for 4.0, and `0.25` for 0.25.
pub fn number(value: f64) -> String {
    let rounded = (value * 1000.0).round() / 1000.0;
    rounded.to_string()
}

/// Formats the age of a timestamp (in nanoseconds since 1970) in the largest unit that fits.
pub fn ago(nanoseconds: i64, now_ms: i64) -> String {
    let seconds = (now_ms - nanoseconds / 1_000_000).max(0) / 1000;
    match seconds {
        0..60 => format!("{seconds}s"),
        60..3600 => format!("{}m", seconds / 60),
        3600..86400 => format!("{}h", seconds / 3600),
        _ => format!("{}d", seconds / 86400),
    }
}

/// Formats a time in milliseconds since 1970 as `2026-11-21 02:14:11 UTC`.
pub fn utc(ms: i64) -> String {
    match jiff::Timestamp::from_millisecond(ms) {
        Ok(time) => time.strftime("%Y-%m-%d %H:%M:%S UTC").to_string(),
        Err(_) => format!("{ms} ms after 1970"),
    }
}

/// Returns the wall-clock time in milliseconds since 1970.
pub fn now_ms() -> i64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    since.map_or(0, |d| i64::try_from(d.as_millis()).unwrap_or(i64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Serialize)]
    struct Pair(&'static str, u32);

    impl Row for Pair {
        const TITLES: &'static [&'static str] = &["NAME", "COUNT"];
        fn cells(&self) -> Vec<String> {
            vec![self.0.to_owned(), self.1.to_string()]
        }
    }

    #[test]
    fn a_table_has_a_line_per_row_below_its_titles() {
        let text = table(&[Pair("a", 1), Pair("bb", 22)]).0.to_string();
        let lines: Vec<&str> = text.lines().map(str::trim_end).collect();
        assert_eq!(lines.len(), 3);
        assert!(lines[0].contains("NAME") && lines[0].contains("COUNT"));
        assert!(lines[2].contains("bb") && lines[2].contains("22"));
    }

    #[test]
    fn tables_escape_control_characters_and_align_wide_characters() {
        let names = [
            "\u{1b}[2Jgone\n",
            "\u{65e5}\u{672c}",
            "a\u{202e}b",
            "\u{e9}\u{301}",
        ];
        let text = table(&names.map(|name| Pair(name, 7))).0.to_string();
        let lines: Vec<&str> = text.lines().map(str::trim_end).collect();
        assert_eq!(lines.len(), 1 + names.len(), "{text}");
        assert!(lines[1].contains("\\u{1b}[2Jgone\\n"), "{text}");
        assert!(lines[3].contains("a\\u{202e}b"), "{text}");
        // Two wide characters occupy four columns.
        let places = |line: &str| line.chars().count();
        assert_eq!(places(lines[2]) + 2, places(lines[1]), "{text}");
        assert_eq!(places(lines[4]) - 1, places(lines[1]), "{text}");
        assert_eq!(visible_lines("a\tb\nc\r\n"), "a\\tb\nc\\r\n");
    }

    #[derive(Serialize)]
    struct Sparse([&'static str; 3]);

    impl Row for Sparse {
        const TITLES: &'static [&'static str] = &["A", "B", "C"];
        const OPTIONAL_COLUMNS: usize = 2;
        fn cells(&self) -> Vec<String> {
            self.0.map(str::to_owned).into()
        }
    }

    #[test]
    fn optional_column_is_shown_only_if_a_row_has_a_value() {
        let text = table(&[Sparse(["", "", ""]), Sparse(["", "", "x"])])
            .0
            .to_string();
        assert_eq!(Vec::from_iter(text.split_whitespace()), ["A", "C", "x"]);
    }

    #[test]
    fn only_a_very_long_cell_is_shortened() {
        let (long, is_shortened) = table(&[Pair("a".repeat(30_000).leak(), 1), Pair("b", 2)]);
        assert!(is_shortened && long.lines().all(|line| line.len() < 2 * TEXT_MAX));
        let id = "a".repeat(TEXT_MAX).leak();
        let (whole, is_shortened) = table(&[Pair(id, 1)]);
        assert!(!is_shortened && whole.to_string().contains(&*id));
    }

    #[test]
    fn ages_use_the_largest_unit() {
        let at = |seconds_ago: i64| {
            ago(
                1_000_000_000_000_000_000,
                1_000_000_000_000 + seconds_ago * 1000,
            )
        };
        assert_eq!(at(5), "5s");
        assert_eq!(at(65), "1m");
        assert_eq!(at(7200), "2h");
        assert_eq!(at(200_000), "2d");
        assert_eq!(at(-5), "0s");
    }

    #[test]
    fn times_are_formatted_as_utc_dates() {
        assert_eq!(utc(0), "1970-01-01 00:00:00 UTC");
        assert_eq!(utc(951_782_400_000), "2000-02-29 00:00:00 UTC");
        assert_eq!(utc(1_795_226_399_999), "2026-11-21 01:59:59 UTC");
        assert_eq!(utc(-1), "1969-12-31 23:59:59 UTC");
    }

    #[test]
    fn numbers_have_no_needless_digits() {
        assert_eq!(number(4.0), "4");
        assert_eq!(number(0.1 + 0.2), "0.3");
    }
}
