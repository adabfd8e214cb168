//! The options of `sbatch`, and how `getopt_long` finds them in the words of a directive.

use anyhow::{Context, anyhow, bail, ensure};

/// Whether an option has a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Takes {
    Nothing,
    /// A value that follows '=', or the letter, without a space.
    Optional,
    Value,
}

const WITHOUT_VALUE: &str = "consolidate-segments contiguous help hold ignore-pbs no-requeue \
    overcommit oversubscribe parsable quiet reboot spread-job spread-segments stepmgr test-only \
    usage use-min-nodes verbose version wait";
const WITH_OPTIONAL_VALUE: &str =
    "exclusive get-user-env nice no-kill oom-kill-step propagate requeue resv-ports";
const WITH_VALUE: &str = "account acctg-freq array batch bb bbf begin chdir cluster-constraint \
    clusters comment constraint container container-id core-spec cores-per-socket cpu-freq \
    cpus-per-gpu cpus-per-task deadline delay-boot dependency distribution error exclude export \
    export-file extra extra-node-info gid gpu-bind gpu-freq gpus gpus-per-node gpus-per-socket \
    gpus-per-task gres gres-flags hint input job-name kill-on-invalid-dep licenses mail-type \
    mail-user mcs-label mem mem-bind mem-per-cpu mem-per-gpu mem-update mincpus network nodefile \
    nodelist nodes ntasks ntasks-per-core ntasks-per-gpu ntasks-per-node ntasks-per-socket \
    open-mode output partition power prefer priority profile qos reservation resources runtime \
    segment signal sockets-per-node switches tasks-per-node thread-spec threads-per-core time \
    time-min tmp tres-bind tres-per-task uid wait-all-nodes wckey wrap";

/// Names that are hidden, or that earlier releases of Slurm accepted.
#[rustfmt::skip]
const ALIASES: [(&str, &str); 6] = [
    ("cluster", "clusters"), ("cpus", "cpus-per-task"), ("mem_bind", "mem-bind"),
    ("ntasks-per-tres", "ntasks-per-gpu"), ("share", "oversubscribe"), ("workdir", "chdir"),
];

#[rustfmt::skip]
const LETTERS: [(char, &str); 34] = [
    ('A', "account"), ('a', "array"), ('B', "extra-node-info"), ('b', "begin"),
    ('C', "constraint"), ('c', "cpus-per-task"), ('D', "chdir"), ('d', "dependency"),
    ('e', "error"), ('F', "nodefile"), ('G', "gpus"), ('H', "hold"), ('h', "help"), ('i', "input"),
    ('J', "job-name"), ('k', "no-kill"), ('L', "licenses"), ('M', "clusters"),
    ('m', "distribution"), ('N', "nodes"), ('n', "ntasks"), ('O', "overcommit"), ('o', "output"),
    ('p', "partition"), ('Q', "quiet"), ('q', "qos"), ('S', "core-spec"), ('s', "oversubscribe"),
    ('t', "time"), ('V', "version"), ('v', "verbose"), ('W', "wait"), ('w', "nodelist"),
    ('x', "exclude"),
];

/// The variables that override directives, with their options.
#[rustfmt::skip]
pub const VARIABLES: [(&str, &str); 24] = [
    ("SBATCH_ACCOUNT", "account"), ("SBATCH_ARRAY_INX", "array"),
    ("SBATCH_CONSTRAINT", "constraint"), ("SBATCH_CPUS_PER_GPU", "cpus-per-gpu"),
    ("SBATCH_ERROR", "error"), ("SBATCH_EXCLUSIVE", "exclusive"), ("SBATCH_EXPORT", "export"),
    ("SBATCH_GPUS", "gpus"), ("SBATCH_GPUS_PER_NODE", "gpus-per-node"),
    ("SBATCH_GPUS_PER_TASK", "gpus-per-task"), ("SBATCH_GRES", "gres"), ("SBATCH_INPUT", "input"),
    ("SBATCH_JOB_NAME", "job-name"), ("SBATCH_MEM_PER_CPU", "mem-per-cpu"),
    ("SBATCH_MEM_PER_GPU", "mem-per-gpu"), ("SBATCH_MEM_PER_NODE", "mem"),
    ("SBATCH_OPEN_MODE", "open-mode"), ("SBATCH_OUTPUT", "output"),
    ("SBATCH_PARTITION", "partition"), ("SBATCH_QOS", "qos"), ("SBATCH_SIGNAL", "signal"),
    ("SBATCH_TIMELIMIT", "time"), ("SBATCH_REQUEUE", "requeue"),
    ("SBATCH_NO_REQUEUE", "no-requeue"),
];

fn all() -> impl Iterator<Item = (&'static str, Takes)> {
    let lists = [
        (WITHOUT_VALUE, Takes::Nothing),
        (WITH_OPTIONAL_VALUE, Takes::Optional),
        (WITH_VALUE, Takes::Value),
    ];
    let each = |(list, takes): (&'static str, _)| list.split(' ').map(move |name| (name, takes));
    lists.into_iter().flat_map(each)
}

/// Finds an option by its name, or by a beginning that only it has.
fn find(typed: &str) -> anyhow::Result<(&'static str, Takes)> {
    let alias = ALIASES.iter().find(|it| it.0 == typed);
    let typed = alias.map_or(typed, |it| it.1);
    if let Some(exact) = all().find(|it| it.0 == typed) {
        return Ok(exact);
    }
    let found: Vec<_> = all().filter(|it| it.0.starts_with(typed)).collect();
    match found[..] {
        [only] => Ok(only),
        [] => bail!("--{typed} is not an option of sbatch: correct it, or remove it"),
        _ => {
            let names: Vec<&str> = found.iter().map(|it| it.0).collect();
            bail!("--{typed} is ambiguous: write --{}", names.join(" or --"))
        }
    }
}

/// Returns the full names and the values of the options in the rest of an `#SBATCH` line.
pub fn parse(line: &str) -> Vec<anyhow::Result<(&'static str, String)>> {
    let mut words = match words(line) {
        Ok(words) => words,
        Err(error) => return vec![Err(error)],
    };
    words.reverse();
    let mut options = Vec::new();
    while let Some(word) = words.pop() {
        let option = next(&word, &mut words);
        // The rest of a wrong option would be reported as further mistakes.
        while option.is_err() && words.pop_if(|it| !it.starts_with('-')).is_some() {}
        options.push(option);
    }
    options
}

/// Parses one option. `rest` holds the following words in reverse.
fn next(word: &str, rest: &mut Vec<String>) -> anyhow::Result<(&'static str, String)> {
    let mut letters = word.chars();
    let (name, takes, attached) = match (letters.next(), letters.next(), letters.as_str()) {
        (Some('-'), Some('-'), long) if !long.is_empty() && !long.starts_with('=') => {
            let pair = long.split_once('=');
            let (name, takes) = find(pair.map_or(long, |it| it.0))?;
            ensure!(
                takes != Takes::Nothing || pair.is_none(),
                "--{name} has no value: remove it"
            );
            (name, takes, pair.map(|it| it.1))
        }
        (Some('-'), Some(letter), more) if letter != '-' => {
            let long = LETTERS.iter().find(|it| it.0 == letter);
            let unknown = || format!("-{letter} is not an option of sbatch: correct it");
            let (name, takes) = find(long.with_context(unknown)?.1)?;
            if takes == Takes::Nothing && !more.is_empty() {
                rest.push(format!("-{more}"));
            }
            let has_value = takes != Takes::Nothing && !more.is_empty();
            (name, takes, has_value.then_some(more))
        }
        _ if ["hetjob", "packjob"].contains(&&*word.to_lowercase()) => {
            bail!("heterogeneous jobs are not supported: submit each part as a job")
        }
        _ => bail!(
            "'{word}' is not an option of sbatch: write --NAME=VALUE with two plain hyphens and no \
             spaces, and begin a comment with '#'"
        ),
    };
    let value = match (attached, takes) {
        (Some(value), _) => value.to_owned(),
        (None, Takes::Value) => rest
            .pop()
            .ok_or_else(|| anyhow!("--{name} needs a value"))?,
        (None, _) => String::new(),
    };
    Ok((name, value))
}

/// Splits a line at spaces outside of quotes, up to a comment. A backslash protects the next
/// character, also in quotes.
fn words(line: &str) -> anyhow::Result<Vec<String>> {
    let (mut words, mut word, mut quote) = (Vec::new(), None::<String>, None);
    let mut letters = line.chars();
    while let Some(letter) = letters.next() {
        match (quote, letter) {
            (_, '\\') => word.get_or_insert_default().extend(letters.next()),
            (Some(open), _) if open == letter => quote = None,
            (None, '"' | '\'') => {
                quote = Some(letter);
                word.get_or_insert_default();
            }
            (None, '#') => break,
            (None, _) if letter.is_whitespace() => words.extend(word.take()),
            _ => word.get_or_insert_default().push(letter),
        }
    }
    ensure!(quote.is_none(), "a quote is not closed");
    words.extend(word);
    Ok(words)
}
