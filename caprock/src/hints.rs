//! Tips for usage errors. They replace clap's suggestions, which compare spellings so loosely that
//! `--tail` leads to `--ca-file`.

mod habits;
#[cfg(test)]
mod tests;

use std::ffi::OsString;

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use crate::cli::{self, aliases};

/// The command that a line names, such as `job submit`, and the words that follow it.
struct Line<'a> {
    path: String,
    command: &'a Command,
    rest: &'a [String],
}

/// Adds a tip to a usage error, if its cause is a known slip.
pub fn add(mut error: clap::Error, arguments: impl Iterator<Item = OsString>) -> clap::Error {
    if !error.use_stderr() {
        return error;
    }
    let words = aliases::expand(arguments);
    let words = words
        .iter()
        .skip(1)
        .map(|it| it.to_string_lossy().into_owned());
    let words: Vec<String> = words.collect();
    let mut root = cli::command();
    root.build();
    let line = Line::new(&root, &words);
    let text = |kind| match error.get(kind) {
        Some(ContextValue::String(text)) => Some(text.as_str()),
        _ => None,
    };
    let word = text(ContextKind::InvalidSubcommand).or(text(ContextKind::InvalidArg));
    let word = word.unwrap_or_default();
    let is_unknown = matches!(
        error.kind(),
        ErrorKind::InvalidSubcommand | ErrorKind::UnknownArgument
    );
    // `agent` has flags of its own, so clap reports a conflict between them and a verb.
    let is_verb = line.verbs().any(|verb| verb == word);
    if error.kind() == ErrorKind::ArgumentConflict && is_verb {
        let path = &line.path;
        let message = format!("flags follow the verb: use 'caprock {path} {word} [OPTIONS]'");
        return line.command.clone().error(error.kind(), message);
    }
    let tip = line.single_dash_tip().or_else(|| match error.kind() {
        _ if is_unknown && word.starts_with('-') => line.flag_tip(word),
        _ if is_unknown => line.word_tip(word),
        ErrorKind::MissingRequiredArgument => line.habit(habits::NOTHING),
        ErrorKind::ArgumentConflict
            if word.starts_with("--command")
                && text(ContextKind::PriorArg) == Some("[FILE]...") =>
        {
            Some(habits::QUOTE.to_owned())
        }
        _ => habits::value_tip(word, text(ContextKind::InvalidValue)?).map(str::to_owned),
    });
    if is_unknown {
        error.remove(ContextKind::SuggestedSubcommand);
        error.remove(ContextKind::SuggestedArg);
        error.remove(ContextKind::Suggested);
        // The usage that clap has built includes the flag that it suggested.
        let usage = line.command.clone().render_usage();
        error.insert(ContextKind::Usage, ContextValue::StyledStr(usage));
    }
    if let Some(tip) = tip {
        error.insert(
            ContextKind::Suggested,
            ContextValue::StyledStrs(vec![tip.into()]),
        );
    }
    error
}

impl<'a> Line<'a> {
    fn new(root: &'a Command, words: &'a [String]) -> Self {
        let (mut command, mut depth) = (root, 0);
        while let Some(inner) = words.get(depth).and_then(|it| command.find_subcommand(it)) {
            (command, depth) = (inner, depth + 1);
        }
        let (path, rest) = words.split_at(depth);
        Self {
            path: path.join(" "),
            command,
            rest,
        }
    }

    /// Returns the names of the subcommands.
    fn verbs(&self) -> impl Iterator<Item = &'a str> + use<'a> {
        let names = self.command.get_subcommands().map(Command::get_name);
        names.filter(|name| *name != "help")
    }

    fn habit(&self, word: &str) -> Option<String> {
        habits::tip(&self.path, word).map(str::to_owned)
    }

    /// Handles Nomad's `-json`, which clap reads as several short flags.
    fn single_dash_tip(&self) -> Option<String> {
        let words = self.rest.iter().take_while(|word| *word != "--");
        let names = words.filter_map(|word| word.strip_prefix('-')?.split('=').next());
        let mut names = names.filter(|name| name.len() > 2 && !name.starts_with(['-', 'o']));
        names.find_map(|name| self.flag_tip(&format!("--{name}")))
    }

    fn flag_tip(&self, word: &str) -> Option<String> {
        let word = word.split('=').next()?.replace('_', "-");
        if let Some(tip) = self.habit(&word) {
            return Some(tip);
        }
        let flags = self.command.get_arguments().filter(|it| !it.is_hide_set());
        let flags: Vec<&str> = flags.filter_map(clap::Arg::get_long).collect();
        let name = word.trim_start_matches('-');
        let meant = habits::flags_meant_by(&word).find(|it| flags.contains(it));
        if let Some(flag) = meant.or_else(|| nearest(name, flags.iter().copied())) {
            return Some(match flag {
                "output" if name != "output" => "use '-o json'".to_owned(),
                flag => format!("use '--{flag}'"),
            });
        }
        let tip = "flags follow the verb, as in 'caprock job list --masters HOST'";
        let has_verb = self
            .verbs()
            .any(|verb| self.rest.iter().any(|it| it == verb));
        (has_verb || self.command.is_subcommand_required_set()).then(|| tip.to_owned())
    }

    fn word_tip(&self, word: &str) -> Option<String> {
        let is_job_file = [".yaml", ".yml", ".json"]
            .iter()
            .any(|it| word.ends_with(it));
        if let Some(tip) = self.habit(word) {
            return Some(tip);
        } else if is_job_file {
            return Some(habits::SUBMIT.to_owned());
        } else if !self.command.has_subcommands() {
            return self.habit(habits::OPERAND);
        } else if self.path.is_empty() {
            return self.noun_tip(word);
        }
        let path = &self.path;
        let synonym = habits::verbs_meant_by(word).find(|it| self.verbs().any(|own| own == *it));
        Some(match synonym.or_else(|| nearest(word, self.verbs())) {
            Some(verb) => format!("use 'caprock {path} {verb}'"),
            None => {
                let verbs = self.verbs().collect::<Vec<_>>().join(", ");
                format!("a verb follows 'caprock {path}': {verbs}")
            }
        })
    }

    /// Handles a first word that is a plural, a verb or a typo.
    fn noun_tip(&self, word: &str) -> Option<String> {
        let word = word.to_lowercase();
        let with_verb = |verb: &str| -> Vec<&str> {
            let nouns = self.command.get_subcommands();
            let nouns = nouns.filter(|it| it.find_subcommand(verb).is_some());
            nouns.map(Command::get_name).collect()
        };
        if let Some(noun) = word
            .strip_suffix('s')
            .filter(|it| with_verb("list").contains(it))
        {
            return Some(format!("use 'caprock {noun} list'"));
        }
        let nouns = with_verb(&word);
        let commands: Vec<_> = nouns
            .iter()
            .map(|it| format!("'caprock {it} {word}'"))
            .collect();
        if !commands.is_empty() {
            return Some(format!("the noun comes first: {}", commands.join(", ")));
        }
        let names = self.verbs().chain(aliases::ALIASES.map(|(alias, _)| alias));
        let meant = nearest(&word, names)?;
        Some(
            match aliases::ALIASES.iter().find(|(alias, _)| *alias == meant) {
                Some((_, [noun, verb])) => format!("use 'caprock {noun} {verb}'"),
                None => format!("use 'caprock {meant}'"),
            },
        )
    }
}

/// Returns the name that a word misspells or abbreviates.
fn nearest<'a>(word: &str, names: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    const MIN_LENGTH: usize = 3;
    let allowed = if word.len() < 8 { 1 } else { 2 };
    let distances = names.map(|name| (strsim::osa_distance(word, name), name));
    let near = distances.filter(|(distance, name)| *distance <= allowed || name.starts_with(word));
    near.min()
        .map(|(_, name)| name)
        .filter(|_| word.len() >= MIN_LENGTH)
}
