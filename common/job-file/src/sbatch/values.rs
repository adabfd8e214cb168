//! The values of `sbatch`'s options.

use anyhow::{Context, anyhow, bail, ensure};
use caprock_jobs::spec::{IndexSet, Megabytes, Span};

/// More would not fit into a job.
const ALTERNATIVES_MAX: usize = 4096;

pub fn number(text: &str) -> anyhow::Result<u32> {
    let number = text.parse().ok();
    number.with_context(|| match text.contains('$') {
        true => format!("'{text}' is not a number, and variables are not expanded: pass a flag"),
        false => format!("'{text}' is not a whole number"),
    })
}

pub fn positive(text: &str) -> anyhow::Result<u32> {
    let number = number(text)?;
    ensure!(number > 0, "it must be at least 1");
    Ok(number)
}

/// Parses a size. As in Slurm, a bare number is in MB, and the result is rounded up to whole MB.
pub fn megabytes(text: &str) -> anyhow::Result<f64> {
    Ok(Megabytes::parse(text)?.0.ceil())
}

/// Parses `INDEXES` or `INDEXES%LIMIT`.
pub fn array(text: &str) -> anyhow::Result<(IndexSet, u32)> {
    let (indexes, limit) = text.split_once('%').unwrap_or((text, "0"));
    let indexes = IndexSet::parse(indexes).map_err(|error| anyhow!("{error}"))?;
    Ok((indexes, number(limit)?))
}

/// Parses Slurm's `M`, `M:S`, `H:M:S`, `D-H`, `D-H:M` and `D-H:M:S`. Zero means no limit.
pub fn time_limit(text: &str) -> anyhow::Result<Option<Span>> {
    if ["unlimited", "infinite", "-1"].contains(&&*text.to_lowercase()) {
        return Ok(None);
    }
    let parts = text.splitn(2, '-').flat_map(|it| it.split(':'));
    let parts: Option<Vec<u32>> = parts.map(|it| it.parse().ok()).collect();
    let parts = parts.unwrap_or_default();
    let units: &[u64] = match (text.contains('-'), parts.len()) {
        (true, 2..=4) => &[86_400, 3600, 60, 1],
        (false, 1..=2) => &[60, 1],
        (false, 3) => &[3600, 60, 1],
        _ => bail!("'{text}' is not a time: write [DAYS-]HOURS:MINUTES:SECONDS"),
    };
    let seconds = parts.iter().zip(units);
    match seconds.map(|(part, unit)| u64::from(*part) * unit).sum() {
        0_u64 => Ok(None),
        seconds => Span::parse(&format!("{seconds}s"))
            .map(Some)
            .map_err(|it| anyhow!("{it}")),
    }
}

/// Returns the least number of nodes in `N`, `MIN-MAX` or a list of these.
pub fn least_nodes(text: &str) -> anyhow::Result<u32> {
    let numbers = text.split([',', '-', ':']).map(number);
    let numbers: Vec<u32> = numbers.collect::<Result<_, _>>()?;
    Ok(numbers[0])
}

/// A number of GPUs, and their type.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Gpus {
    pub count: u32,
    pub model: Option<String>,
}

/// Parses `COUNT`, `TYPE:COUNT` or `TYPE`.
pub fn gpus(text: &str) -> anyhow::Result<Gpus> {
    ensure!(
        !text.contains(','),
        "a job cannot mix types of GPUs: name one"
    );
    let (model, count) = match text.rsplit_once([':', '=']) {
        Some((model, count)) => (Some(model), number(count)?),
        None if text.contains(char::is_alphabetic) && !text.contains('$') => (Some(text), 1),
        None => (None, number(text)?),
    };
    let model = model.filter(|it| !it.is_empty());
    Ok(Gpus {
        count,
        model: model.map(feature).transpose()?,
    })
}

/// Parses `--gres`. Returns the GPUs, and the names of the other resources.
pub fn gres(text: &str) -> anyhow::Result<(Gpus, Vec<String>)> {
    let (mut found, mut others) = (None, Vec::new());
    for part in text.split(',').filter(|it| !it.is_empty()) {
        let part = part.strip_prefix("gres/").unwrap_or(part);
        let part = part.strip_prefix("gres:").unwrap_or(part);
        let (name, rest) = part.split_once([':', '=']).unwrap_or((part, "1"));
        match &*name.to_lowercase() {
            "none" => {}
            "gpu" => ensure!(
                found.replace(gpus(rest)?).is_none(),
                "a job cannot mix types of GPUs: name one"
            ),
            "mps" | "shard" => bail!("jobs cannot share a GPU: write gpu:1"),
            _ if name.contains("gpu") && !name.contains("mem") => {
                bail!("'{name}' is not a resource of Caprock: write gpu:COUNT for GPUs")
            }
            _ => others.push(feature(name)?),
        }
    }
    Ok((found.unwrap_or_default(), others))
}

fn feature(text: &str) -> anyhow::Result<String> {
    let fits = |c: char| c.is_alphanumeric() || "-_.:+/@".contains(c);
    ensure!(
        !text.is_empty() && text.chars().all(fits),
        "'{text}' is not a name: use letters, digits, '-', '_' and '.'"
    );
    Ok(text.to_owned())
}

/// Turns an expression of features into constraints, of which each lists alternatives.
pub fn constraints(text: &str) -> anyhow::Result<Vec<String>> {
    let mut rest = text.trim();
    if rest.is_empty() {
        return Ok(Vec::new());
    }
    let all = expression(&mut rest, 0)?;
    ensure!(rest.is_empty(), "'{rest}' is not expected here");
    let constraint = |any: &Vec<String>| format!("* == {}", any.join(", "));
    Ok(all.iter().map(constraint).collect())
}

/// Reads operands from left to right, because Slurm gives `&` and `|` the same precedence.
fn expression(rest: &mut &str, depth: usize) -> anyhow::Result<Vec<Vec<String>>> {
    let mut all = operand(rest, depth)?;
    while let Some(after) = rest.strip_prefix(['&', ',', '|']) {
        let is_or = rest.starts_with('|');
        *rest = after;
        let right = operand(rest, depth)?;
        ensure!(
            all.len() * right.len() <= ALTERNATIVES_MAX,
            "it has too many alternatives"
        );
        if is_or {
            let pairs = all.iter().flat_map(|a| right.iter().map(move |b| (a, b)));
            all = pairs.map(|(a, b)| [&a[..], &b[..]].concat()).collect();
        } else {
            all.extend(right);
        }
    }
    Ok(all)
}

fn operand(rest: &mut &str, depth: usize) -> anyhow::Result<Vec<Vec<String>>> {
    let word = |rest: &mut &str| {
        let end = rest.find(|c| "&,|()[]*".contains(c)).unwrap_or(rest.len());
        let (word, after) = rest.split_at(end);
        *rest = after;
        word.trim().to_owned()
    };
    let all = match rest.trim_start().strip_prefix(['(', '[']) {
        Some(inner) if depth < 8 => {
            *rest = inner;
            let all = expression(rest, depth + 1)?;
            let after = rest.strip_prefix([')', ']']);
            *rest = after.context("a bracket is not closed")?.trim_start();
            all
        }
        _ => vec![vec![feature(&word(rest))?]],
    };
    if let Some(count) = rest.strip_prefix('*') {
        *rest = count;
        ensure!(word(rest) == "1", "it asks for several nodes");
    }
    Ok(all)
}

/// Expands a list of hosts such as `gpu[01-03,7],db`.
pub fn hosts(text: &str) -> anyhow::Result<Vec<String>> {
    ensure!(!text.contains('/'), "files are not read: list the names");
    let (mut hosts, mut names, mut rest) = (Vec::new(), vec![String::new()], text);
    loop {
        let end = rest.find([',', ' ', '[']).unwrap_or(rest.len());
        names.iter_mut().for_each(|name| *name += &rest[..end]);
        let Some(inner) = rest[end..].strip_prefix('[') else {
            for name in std::mem::replace(&mut names, vec![String::new()]) {
                hosts.extend((!name.is_empty()).then(|| feature(&name)).transpose()?);
            }
            match rest.get(end + 1..) {
                Some(after) => rest = after,
                None => return Ok(hosts),
            }
            continue;
        };
        let (list, after) = inner.split_once(']').context("a bracket is not closed")?;
        let mut longer = Vec::new();
        for range in list.split(',') {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            let (numbers, width) = (number(first)?..=number(last)?, first.len());
            ensure!(!numbers.is_empty(), "the range {range} is empty");
            for number in numbers {
                longer.extend(names.iter().map(|name| format!("{name}{number:0width$}")));
                ensure!(longer.len() <= ALTERNATIVES_MAX, "it has too many names");
            }
        }
        (names, rest) = (longer, after);
    }
}

/// What `--dependency` asks for.
#[derive(Debug, Default)]
pub struct Dependencies {
    pub after: Vec<String>,
    pub singleton: bool,
    /// Whether tasks were to wait only for the tasks with their own index.
    pub by_index: bool,
}

pub fn dependencies(text: &str) -> anyhow::Result<Dependencies> {
    ensure!(
        !text.contains('?'),
        "a job waits for all of its dependencies: replace '?' with ','"
    );
    let mut found = Dependencies::default();
    for part in text.split(',').filter(|it| !it.is_empty()) {
        let lower = part.to_lowercase();
        let (kind, ids) = match lower.split_once(':') {
            _ if lower == "singleton" => {
                found.singleton = true;
                continue;
            }
            Some(pair) if part.starts_with(char::is_alphabetic) => pair,
            _ => ("afterany", &*lower),
        };
        let suffix = match kind {
            "afterok" | "aftercorr" => "",
            "afterany" | "afterburstbuffer" => ":any",
            "afternotok" => ":failed",
            "after" => {
                bail!("'after' is not supported: write afterany, or pass --after=ID:started")
            }
            _ => bail!("'{kind}' is not a dependency: write afterok, afterany or afternotok"),
        };
        found.by_index |= kind == "aftercorr";
        for id in ids.split(':') {
            let id: u64 = id.parse().ok().with_context(|| {
                format!("'{part}' does not name whole jobs by their IDs: pass --after instead")
            })?;
            found.after.push(format!("{id}{suffix}"));
        }
    }
    Ok(found)
}
