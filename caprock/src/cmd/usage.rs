//! `caprock usage`: the resource hours of jobs.

use std::process::ExitCode;

use caprock_jobs::usage::{MERGED_USERS, Report, Row};
use comfy_table::CellAlignment;

use super::job::Client;
use crate::block_on;
use crate::cli::usage::{UsageFlags, UsageFormat};
use crate::output::{self, Format, visible};

const COLUMNS: [&str; 3] = ["day", "team", "user"];
/// The name in CSV and the title in a table of each number that [`hours`] returns.
const HOURS: [(&str, &str); 10] = [
    ("cpu_hours_allocated", "CPU HOURS"),
    ("cpu_hours_used", "USED"),
    ("cpu_hours_unmeasured", "UNMEASURED"),
    ("mem_gib_hours_allocated", "MEMORY GiB HOURS"),
    ("mem_gib_hours_used", "USED"),
    ("mem_gib_hours_unmeasured", "UNMEASURED"),
    ("gpu_hours_allocated", "GPU HOURS"),
    ("gpu_hours_used", "USED"),
    ("gpu_hours_unmeasured", "UNMEASURED"),
    ("gpu_mem_gib_hours_used", "GPU MEMORY GiB HOURS USED"),
];
/// A table has the columns after these only if a GPU was allocated.
const HOURS_WITHOUT_GPUS: usize = 7;
const NOTE: &str = "Hours are allocated hours. UNMEASURED is the part whose use is unknown, such \
                    as that of\nrunning tasks. --now shows who has the resources now.";

pub fn run(flags: &UsageFlags) -> anyhow::Result<ExitCode> {
    if flags.now {
        let format = match flags.output {
            UsageFormat::Table => Format::Table,
            UsageFormat::Json => Format::Json,
            UsageFormat::Csv => anyhow::bail!("--now has no CSV format: use -o json"),
        };
        return block_on(super::allocation::show(&flags.target, format))?;
    }
    let mut path = format!("/usage?by={}", flags.by.join(","));
    for (name, day) in [("from", flags.from), ("to", flags.to)] {
        path.extend(day.map(|day| format!("&{name}={day}")));
    }
    let report: Report = block_on(Client::new(&flags.target).get(&path))??;
    let is_chosen = |name: &&str| flags.by.iter().any(|it| it == name);
    let columns: Vec<&str> = COLUMNS.into_iter().filter(is_chosen).collect();
    let (from, to) = (&report.from, &report.to);
    match flags.output {
        UsageFormat::Json => output::print_one(&report)?,
        UsageFormat::Csv => output::write_out(csv(&columns, &report.rows).as_bytes())?,
        UsageFormat::Table if report.rows.is_empty() => eprintln!("no usage from {from} to {to}"),
        UsageFormat::Table => {
            output::write_out(table(&columns, &report.rows).as_bytes())?;
            eprintln!("\nFrom {from} to {to}, in UTC.\n{NOTE}");
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn hours(row: &Row) -> [Option<f64>; 10] {
    [
        Some(row.cpu_hours_allocated),
        row.cpu_hours_used,
        Some(row.cpu_hours_unmeasured),
        Some(row.mem_gib_hours_allocated),
        row.mem_gib_hours_used,
        Some(row.mem_gib_hours_unmeasured),
        Some(row.gpu_hours_allocated),
        row.gpu_hours_used,
        // Masters of 0.9.0 measure no GPUs, and omit the field.
        Some(
            row.gpu_hours_used
                .map_or(row.gpu_hours_allocated, |_| row.gpu_hours_unmeasured),
        ),
        row.gpu_mem_gib_hours_used,
    ]
}

fn table(columns: &[&str], rows: &[Row]) -> String {
    let mut table = output::empty_table();
    let names = columns.iter().map(|name| name.to_uppercase());
    let has_gpus = rows.iter().any(|it| it.gpu_hours_allocated > 0.0);
    let shown = if has_gpus {
        HOURS.len()
    } else {
        HOURS_WITHOUT_GPUS
    };
    let numbers = ["ATTEMPTS"]
        .into_iter()
        .chain(HOURS.iter().take(shown).map(|it| it.1));
    table.set_header(names.chain(numbers.map(str::to_owned)));
    for row in rows {
        let names = [&row.day, &row.team, &row.user].into_iter().flatten();
        let names = names.map(|name| match name.as_str() {
            MERGED_USERS => "(merged)".to_owned(),
            name => visible(name).into_owned(),
        });
        let hours = hours(row).into_iter().take(shown).map(|hours| match hours {
            None => "unknown".to_owned(),
            Some(hours) if hours > 0.0 && hours < 0.005 => "<0.01".to_owned(),
            Some(hours) => format!("{hours:.2}"),
        });
        table.add_row(names.chain([row.attempts.to_string()]).chain(hours));
    }
    for column in table.column_iter_mut().skip(columns.len()) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    format!("{table}\n")
}

/// Formats the rows as in RFC 4180. An unknown number is an empty field.
fn csv(columns: &[&str], rows: &[Row]) -> String {
    let mut lines = vec![
        [columns, &["attempts"], &HOURS.map(|it| it.0)]
            .concat()
            .join(","),
    ];
    for row in rows {
        let names = [&row.team, &row.user].into_iter().flatten();
        let mut fields: Vec<String> = row.day.iter().cloned().collect();
        fields.extend(names.map(|name| text_field(name)));
        fields.push(row.attempts.to_string());
        fields.extend(hours(row).map(|it| it.map_or_else(String::new, |it| format!("{it:.6}"))));
        lines.push(fields.join(","));
    }
    lines.join("\r\n") + "\r\n"
}

/// Encodes a name so that a spreadsheet takes it neither for a formula nor for a number.
fn text_field(name: &str) -> String {
    // In many locales a spreadsheet starts a new cell after a semicolon, even within quotes.
    let name = visible(name).replace(';', ";'");
    let is_text = name.chars().next().is_none_or(char::is_alphabetic);
    let name = if is_text { name } else { format!("'{name}") };
    match name.contains([',', '"']) {
        true => format!("\"{}\"", name.replace('"', "\"\"")),
        false => name,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_stay_text_in_a_spreadsheet() {
        for (name, field) in [
            ("ann@example.com", "ann@example.com"),
            ("=1+1", "'=1+1"),
            (" @SUM(A1)", "' @SUM(A1)"),
            ("007", "'007"),
            ("a;=1", "a;'=1"),
            ("a\n=1", "a\\n=1"),
            ("a\",=1", "\"a\"\",=1\""),
        ] {
            assert_eq!(text_field(name), field);
        }
    }

    #[test]
    fn unknown_use_is_not_shown_as_zero() {
        let rows = [Row {
            team: Some("shop".to_owned()),
            cpu_hours_allocated: 1.5,
            mem_gib_hours_used: Some(0.001),
            ..Row::default()
        }];
        let text = csv(&["team"], &rows);
        assert!(text.starts_with("team,attempts,cpu_hours_allocated,cpu_hours_used,"));
        assert!(
            text.contains("\r\nshop,0,1.500000,,0.000000,0.000000,0.001000,"),
            "{text}"
        );
        let text = table(&["team"], &rows);
        assert!(text.contains("unknown") && text.contains("<0.01"), "{text}");
    }
}
