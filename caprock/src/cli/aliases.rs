//! Other spellings of commands. They are replaced before parsing, so each behaves exactly like its
//! `NOUN VERB` and appears in no help, manual page or completion.

use std::ffi::OsString;

/// The first word of a command line, and the command that it stands for. `run` and `status` are
/// documented shortcuts, and the others are released spellings.
pub const ALIASES: [(&str, [&str; 2]); 16] = [
    ("run", ["task", "run"]),
    ("status", ["cluster", "status"]),
    ("agents", ["agent", "list"]),
    ("audit", ["cluster", "audit"]),
    ("clients", ["client", "list"]),
    ("debug", ["cluster", "debug"]),
    ("events", ["cluster", "events"]),
    ("exec", ["task", "exec"]),
    ("frameworks", ["framework", "list"]),
    ("offers", ["offer", "list"]),
    ("reserve", ["reservation", "create"]),
    ("roles", ["role", "list"]),
    ("simulate", ["cluster", "simulate"]),
    ("tasks", ["task", "list"]),
    ("top", ["task", "top"]),
    ("unreserve", ["reservation", "delete"]),
];

/// The flags that have another released name: the command, the flag, and that name.
#[cfg(test)]
pub const RENAMED_FLAGS: [(&str, &str, &str); 4] = [
    ("run", "count", "instances"),
    ("run", "fetch", "uri"),
    ("add", "deadline", "wait"),
    ("replace", "deadline", "wait"),
];

const EXPLAINED: [&str; 4] = ["agent", "framework", "role", "task"];
const HELP: [&str; 2] = ["-h", "--help"];

/// Returns a command line, which begins with the program, in the `NOUN VERB` spelling.
pub fn expand(arguments: impl Iterator<Item = OsString>) -> Vec<OsString> {
    let mut words: Vec<OsString> = arguments.collect();
    let is_help_command = words.get(1).is_some_and(|word| word == "help");
    let at = 1 + usize::from(is_help_command);
    let Some(first) = words.get(at).and_then(|word| word.to_str()) else {
        return words;
    };
    let wants_help = is_help_command || words.iter().any(|word| is_one_of(word, &HELP));
    let command: [OsString; 2] = match (first, first_operand(&words, at + 1)) {
        ("explain", Some(kind)) if is_one_of(&words[kind], &EXPLAINED) => {
            [words.remove(kind), "explain".into()]
        }
        ("explain", None) if wants_help => ["task".into(), "explain".into()],
        ("quota", Some(verb)) => ["quota".into(), words.remove(verb)],
        ("quota", None) if !wants_help => ["quota".into(), "list".into()],
        (first, _) => match ALIASES.iter().find(|(alias, _)| *alias == first) {
            Some((_, command)) => command.map(OsString::from),
            None => return words,
        },
    };
    words.splice(at..=at, command);
    words
}

fn is_one_of(word: &OsString, list: &[&str]) -> bool {
    list.iter().any(|it| word == it)
}

/// Returns the position of the first word that is neither a flag nor its value. Apart from these
/// switches, all flags of `explain` and `quota` take a value.
fn first_operand(words: &[OsString], mut at: usize) -> Option<usize> {
    loop {
        let word = words.get(at)?.to_string_lossy();
        at += match &*word {
            "--" | "--watch" | "--help" => 1,
            "-o" => 2,
            long if long.starts_with("--") && !long.contains('=') => 2,
            flag if flag.starts_with('-') => 1,
            _ => return Some(at),
        };
    }
}
