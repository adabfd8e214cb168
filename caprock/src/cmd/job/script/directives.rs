//! Applies the `#SBATCH` lines of a script. An option without an equivalent is refused, unless the
//! job computes the same without it.

use anyhow::{Context, anyhow, bail, ensure};
use caprock_jobs::Spec;
use caprock_jobs::spec::{Megabytes, Span};

#[rustfmt::skip]
const SHORT: [(char, &str); 15] = [
    ('J', "job-name"), ('o', "output"), ('e', "error"), ('D', "chdir"), ('t', "time"),
    ('c', "cpus-per-task"), ('a', "array"), ('G', "gpus"), ('n', "ntasks"), ('N', "nodes"),
    ('p', "partition"), ('A', "account"), ('q', "qos"), ('d', "dependency"), ('C', "constraint"),
];

/// Applies the directives to a job. Warnings and the error come with their line numbers.
pub fn apply(
    text: &str,
    spec: &mut Spec,
    cpus: Option<f64>,
) -> Result<Vec<(usize, String)>, (usize, anyhow::Error)> {
    let (mut warnings, mut is_header, mut mem_per_cpu) = (Vec::new(), true, None);
    for (number, line) in (1..).zip(text.lines()) {
        let Some(rest) = line.strip_prefix("#SBATCH") else {
            is_header &= line.trim().is_empty() || line.trim_start().starts_with('#');
            continue;
        };
        if !is_header {
            let text = "#SBATCH after the first command is ignored, as in Slurm";
            warnings.push((number, text.to_owned()));
            continue;
        }
        for (name, value) in options(rest).map_err(|error| (number, error))? {
            let applied = set(spec, &mut mem_per_cpu, &name, &value);
            let applied = applied.with_context(|| format!("#SBATCH --{name}"));
            let warning = applied.map_err(|error| (number, error))?;
            warnings.extend(warning.map(|it| (number, format!("--{name} is ignored: {it}"))));
        }
    }
    if let Some(Megabytes(each)) = mem_per_cpu {
        spec.cpus = cpus.unwrap_or(spec.cpus.max(1.0));
        spec.mem = Megabytes(each * spec.cpus);
    }
    Ok(warnings)
}

/// Splits a directive into long option names and their values.
fn options(line: &str) -> anyhow::Result<Vec<(String, String)>> {
    let mut words = words(line)?.into_iter().peekable();
    let mut options = Vec::new();
    while let Some(word) = words.next() {
        let mut letters = word.chars();
        let (name, value) = match (letters.next(), letters.next(), letters.as_str()) {
            (Some('-'), Some('-'), rest) => rest.split_once('=').unwrap_or((rest, "")),
            (Some('-'), Some(letter), rest) => {
                let long = SHORT.iter().find(|(short, _)| *short == letter);
                let long = long.with_context(|| format!("#SBATCH -{letter} is not supported"))?;
                (long.1, rest)
            }
            _ => bail!("'{word}' is not an option of sbatch: write --NAME=VALUE"),
        };
        let next = words.next_if(|next| value.is_empty() && !next.starts_with('-'));
        options.push((name.to_owned(), next.unwrap_or_else(|| value.to_owned())));
    }
    Ok(options)
}

/// Splits a line at spaces outside of quotes, up to a comment.
fn words(line: &str) -> anyhow::Result<Vec<String>> {
    let (mut words, mut word, mut quote) = (Vec::new(), String::new(), None);
    for letter in line.chars() {
        match (quote, letter) {
            (Some(open), _) if open == letter => quote = None,
            (None, '"' | '\'') => quote = Some(letter),
            (None, '#') => break,
            (None, _) if letter.is_whitespace() => words.push(std::mem::take(&mut word)),
            _ => word.push(letter),
        }
    }
    ensure!(quote.is_none(), "a quote is not closed");
    words.push(word);
    words.retain(|word| !word.is_empty());
    Ok(words)
}

/// Applies one option, or returns why it is ignored.
fn set(
    spec: &mut Spec,
    mem_per_cpu: &mut Option<Megabytes>,
    name: &str,
    value: &str,
) -> anyhow::Result<Option<&'static str>> {
    let size = || Megabytes::parse(value).map_err(|error| anyhow!("{error}"));
    match name {
        "job-name" => {
            let fits = |c: char| c.is_alphanumeric() || c == '_';
            spec.name = value.replace(|c| !fits(c), "-");
        }
        "output" => spec.output = Some(value.to_owned()),
        "chdir" => spec.work_dir = Some(super::absolute(value)?),
        "time" => spec.time_limit = time_limit(value)?,
        "cpus-per-task" => spec.cpus = number(value)?.into(),
        "mem" => spec.mem = size()?,
        "mem-per-cpu" => *mem_per_cpu = Some(size()?),
        "gpus" | "gpus-per-node" | "gpus-per-task" => spec.gpus = number(value)?,
        "gres" => {
            let count = value.strip_prefix("gpu:").and_then(|it| it.parse().ok());
            spec.gpus =
                count.context("only gpu:COUNT is supported: use --constraint for a type")?;
        }
        "array" => (spec.count, spec.max_running) = array(value)?,
        "ntasks" | "nodes" | "ntasks-per-node" => ensure!(
            value == "1",
            "only 1 is supported, because there is no srun: remove it, and pass --gang and --count \
             to run the script once for each rank"
        ),
        "dependency" => bail!("it is not supported: remove it, and pass --after"),
        "constraint" | "nodelist" | "exclude" => {
            bail!("it is not supported: remove it, and pass --constraint")
        }
        "export" if value.eq_ignore_ascii_case("none") => {}
        "export" => bail!("the environment is not copied: remove it, and pass --env NAME=VALUE"),
        "open-mode" if value == "append" => {}
        "requeue" => {}
        "error" => return Ok(Some("standard error goes to the output file")),
        "partition" => return Ok(Some("pass --constraint to select agents")),
        "account" | "qos" => return Ok(Some("pass --role or --priority instead")),
        "mail-type" | "mail-user" => return Ok(Some("Caprock sends no mail")),
        _ => bail!("it is not supported: remove it"),
    }
    Ok(None)
}

fn number(text: &str) -> anyhow::Result<u32> {
    let number = text.parse().ok();
    number.with_context(|| format!("'{text}' is not a whole number"))
}

/// Parses `0-LAST` or `0-LAST%LIMIT` into a count and the limit.
fn array(text: &str) -> anyhow::Result<(u32, u32)> {
    let (range, limit) = text.split_once('%').unwrap_or((text, "0"));
    let last = range.strip_prefix("0-").and_then(|it| it.parse().ok());
    let count = last.and_then(|last: u32| last.checked_add(1));
    let count = count.with_context(|| {
        format!("'{range}' is not supported, because indexes count from 0: write a range like 0-9")
    })?;
    Ok((count, number(limit)?))
}

/// Parses Slurm's `M`, `M:S`, `H:M:S`, `D-H`, `D-H:M` and `D-H:M:S`. Zero means no limit.
fn time_limit(text: &str) -> anyhow::Result<Option<Span>> {
    if ["unlimited", "infinite"].contains(&&*text.to_lowercase()) {
        return Ok(None);
    }
    let parts = text.splitn(2, '-').flat_map(|it| it.split(':'));
    let parts: Vec<u32> = parts.map(number).collect::<Result<_, _>>()?;
    let units: &[u64] = match (text.contains('-'), parts.len()) {
        (true, ..=4) => &[86_400, 3600, 60, 1],
        (false, ..=2) => &[60, 1],
        (false, 3) => &[3600, 60, 1],
        _ => bail!("'{text}' is not a time: write HOURS:MINUTES:SECONDS"),
    };
    let seconds = parts
        .iter()
        .zip(units)
        .map(|(part, unit)| u64::from(*part) * unit);
    match seconds.sum::<u64>() {
        0 => Ok(None),
        seconds => Span::parse(&format!("{seconds}s"))
            .map(Some)
            .map_err(|it| anyhow!("{it}")),
    }
}
