//! Replaces `${{ var.NAME }}` in one scalar of a job file.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use caprock_model::Invalid;
use caprock_model::template::{Filter, braced, placeholder_in};

use crate::variables::{OPENING, is_name, undeclared};
use crate::yaml::Mistake;

/// Masters parse the files that users paste into the console, and a short file can repeat a long
/// value.
const INSERTED_BYTES_MAX: usize = 64 << 20;
/// The characters with which a value can end a word or a command of the shell, apart from spaces.
const SHELL_SYNTAX: [char; 14] = [
    '\n', '\'', '"', '`', '\\', ';', '&', '|', '<', '>', '(', ')', '#', '$',
];

/// What a scalar is, which decides what a value could break in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Site<'a> {
    /// The default of this variable.
    Default(&'a str),
    /// Text that only the task reads, such as the value of an environment variable.
    Text,
    Template,
    ShellCommand,
    /// The short form of a route, which begins with its host.
    Route,
    /// Any other field or key. For many of them, empty text means the default.
    Setting,
}

/// The values of one file's variables, and what has happened while they were filled in.
#[derive(Debug, Default)]
pub(super) struct Values {
    values: BTreeMap<String, String>,
    /// The variables whose default was replaced by empty text, with the origin of that text.
    emptied: BTreeMap<String, String>,
    /// The variables whose values contain [`SHELL_SYNTAX`]. A value can be inserted very often.
    with_shell_syntax: BTreeSet<String>,
    /// The variables that the default of each variable uses.
    sources: RefCell<BTreeMap<String, BTreeSet<String>>>,
    /// The variables that the jobs name.
    named: RefCell<BTreeSet<String>>,
    inserted_bytes: Cell<usize>,
    warnings: RefCell<BTreeSet<String>>,
    /// The placeholder that could not be filled in, and the reason.
    failure: RefCell<Option<(String, Invalid)>>,
}

/// A piece of a scalar.
enum Piece<'a> {
    Text(&'a str),
    /// Everything from `${{` to the next `}}`, or to the end.
    Placeholder(&'a str),
}

fn pieces(text: &str) -> Vec<Piece<'_>> {
    let (mut pieces, mut rest) = (Vec::new(), text);
    while let Some(start) = rest.find(OPENING) {
        let (before, from) = rest.split_at(start);
        let inside = &from[OPENING.len()..];
        // In Go's templates, `${{ .Price }}` and `${{ $value }}` are a dollar sign and an amount.
        let is_foreign = inside.trim_start().starts_with(['.', '$']);
        if let Some(before) = before.strip_suffix('$').or(is_foreign.then_some(before)) {
            pieces.extend([Piece::Text(before), Piece::Text(OPENING)]);
            rest = inside;
            continue;
        }
        let placeholder;
        (placeholder, rest) = from.split_at(from.find("}}").map_or(from.len(), |at| at + 2));
        pieces.extend([Piece::Text(before), Piece::Placeholder(placeholder)]);
    }
    pieces.push(Piece::Text(rest));
    pieces
}

/// Returns the quote that a shell has open after some text, given the one that was open before.
fn quote_after(text: &str, mut quote: Option<char>) -> Option<char> {
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        match (quote, character) {
            (Some(open), _) if open == character => quote = None,
            (None, '\'' | '"') => quote = Some(character),
            (None | Some('"'), '\\') => _ = characters.next(),
            _ => {}
        }
    }
    quote
}

/// Returns the variable and the filter of a placeholder.
fn parse(placeholder: &str) -> Result<(&str, Option<Filter>), Invalid> {
    let inside = placeholder[OPENING.len()..].strip_suffix("}}");
    if let Some(inside) = inside.and_then(|it| it.trim_start().strip_prefix("var.")) {
        let (name, filter) = Filter::split(inside).map_err(|it| Invalid(it.to_string()))?;
        if is_name(name) {
            return Ok((name, filter));
        }
    }
    let shown = placeholder.chars().take_while(|c| *c != '\n').take(60);
    Err(Invalid(format!(
        "'{}' is not a variable: write {OPENING} var.NAME }}}}, or ${OPENING} for the text \
         {OPENING}",
        shown.collect::<String>()
    )))
}

impl Values {
    /// Declares variables. Each needs its value before a scalar uses it.
    pub(super) fn new<'a>(names: impl Iterator<Item = &'a str>) -> Self {
        Self {
            values: names.map(|it| (it.to_owned(), String::new())).collect(),
            ..Self::default()
        }
    }

    /// Sets a value. `emptied_by` is its origin, if it is empty in the place of a default.
    pub(super) fn insert(&mut self, name: &str, value: String, emptied_by: Option<&str>) {
        if value.contains(SHELL_SYNTAX) {
            self.with_shell_syntax.insert(name.to_owned());
        }
        self.values.insert(name.to_owned(), value);
        if let Some(origin) = emptied_by {
            self.emptied.insert(name.to_owned(), origin.to_owned());
            let text = format!("variable '{name}' is empty, because {origin} replaces its default");
            self.warnings.get_mut().insert(text);
        }
    }

    /// Returns the variables that a scalar names.
    pub(super) fn names_in(text: &str) -> impl Iterator<Item = &str> {
        pieces(text).into_iter().filter_map(|piece| match piece {
            Piece::Text(_) => None,
            Piece::Placeholder(text) => Some(parse(text).ok()?.0),
        })
    }

    /// Returns the variables whose values have reached a job, directly or through a default.
    pub(super) fn used(&self) -> BTreeSet<String> {
        let (mut used, sources) = (BTreeSet::new(), self.sources.borrow());
        let mut open = Vec::from_iter(self.named.borrow().iter().cloned());
        while let Some(name) = open.pop() {
            if !used.contains(&name) {
                open.extend(sources.get(&name).into_iter().flatten().cloned());
                used.insert(name);
            }
        }
        used
    }

    pub(super) fn take_warnings(&self) -> BTreeSet<String> {
        self.warnings.take()
    }

    /// Replaces the placeholders in a scalar. Inserted text is not searched again.
    pub(super) fn fill(&self, text: &str, site: Site<'_>) -> Result<String, Invalid> {
        let (mut filled, mut is_in_braces, mut quote) = (String::new(), false, None);
        for piece in pieces(text) {
            let placeholder = match piece {
                Piece::Placeholder(placeholder) => placeholder,
                Piece::Text(text) => {
                    is_in_braces = match (text.rfind("{{"), text.rfind("}}")) {
                        (None, None) => is_in_braces,
                        (opening, closing) => opening > closing,
                    };
                    quote = quote_after(text, quote);
                    filled.push_str(text);
                    continue;
                }
            };
            let place = Place {
                site,
                rest: text.strip_prefix(placeholder).filter(|_| filled.is_empty()),
                is_in_braces,
                is_in_quotes: quote.is_some(),
            };
            filled += &self.insertion(placeholder, place).inspect_err(|reason| {
                let first_line = placeholder.lines().next().unwrap_or(OPENING).to_owned();
                self.failure.replace(Some((first_line, reason.clone())));
            })?;
        }
        Ok(filled)
    }

    /// Returns the text that replaces a placeholder.
    fn insertion(&self, placeholder: &str, place: Place<'_>) -> Result<String, Invalid> {
        let (name, filter) = parse(placeholder)?;
        let Some(value) = self.values.get(name) else {
            let declared = self.values.keys().map(String::as_str);
            return Err(Invalid(undeclared(name, declared)));
        };
        self.note_use(name, place.site);
        let value = filter.map_or_else(|| value.clone(), |filter| filter.apply(value));
        let inserted = self.inserted_bytes.get() + value.len();
        self.inserted_bytes.set(inserted);
        if inserted > INSERTED_BYTES_MAX {
            let text = "the file is too large with its variables filled in: split it";
            return Err(Invalid(text.to_owned()));
        }
        if let Some(origin) = self.emptied.get(name).filter(|_| place.needs_a_value()) {
            return Err(Invalid(format!(
                "variable '{name}' is empty, because {origin} replaces its default, and that \
                 would change the meaning of this field: set a value"
            )));
        }
        match place.site {
            Site::Template => return self.insertion_in_template(name, &value, place),
            Site::ShellCommand
                if (filter.is_none() || filter == Some(Filter::Shell) && place.is_in_quotes)
                    && place.rest != Some("")
                    && self.with_shell_syntax.contains(name) =>
            {
                self.warn(format!(
                    "the shell interprets the special characters in the value of '{name}': to \
                     pass it as one word, write {OPENING} var.{name} | shell }}}} without quotes \
                     around it"
                ));
            }
            _ => {}
        }
        Ok(value)
    }

    /// Keeps a value from naming a secret, which would then be written to the file.
    fn insertion_in_template(
        &self,
        name: &str,
        value: &str,
        place: Place<'_>,
    ) -> Result<String, Invalid> {
        if place.is_in_braces && value.contains(['{', '}', '"', '|']) {
            return Err(Invalid(format!(
                "variable '{name}' is a part of a template's placeholder, so its value cannot \
                 contain braces, '\"' or '|'"
            )));
        }
        let is_placeholder =
            |it: &str| placeholder_in(it).is_some() || it.trim().starts_with("var.");
        if braced(value).any(is_placeholder) {
            self.warn(format!(
                "the placeholder in the value of '{name}' stays text: write it in the template"
            ));
        }
        Ok(caprock_model::template::escape(value))
    }

    fn note_use(&self, name: &str, site: Site<'_>) {
        let (mut sources, mut named) = (self.sources.borrow_mut(), self.named.borrow_mut());
        let names = match site {
            Site::Default(user) => sources.entry(user.to_owned()).or_default(),
            _ => &mut *named,
        };
        names.insert(name.to_owned());
    }

    fn warn(&self, text: String) {
        self.warnings.borrow_mut().insert(text);
    }

    /// Moves an error about a placeholder to its own line. The parser reports the line in which
    /// the scalar starts, which may be a whole configuration file.
    pub(super) fn locate(&self, text: &str, mistake: Mistake) -> Mistake {
        let Some((placeholder, Invalid(reason))) = self.failure.take() else {
            return mistake;
        };
        let mut lines = (1..).zip(text.lines()).skip(mistake.line - 1);
        let found = lines.find(|(_, line)| line.contains(&placeholder));
        Mistake {
            line: found.map_or(mistake.line, |(number, _)| number),
            text: reason,
        }
    }
}

/// Where a placeholder stands.
#[derive(Clone, Copy)]
struct Place<'a> {
    site: Site<'a>,
    /// What follows the placeholder, if the scalar begins with it.
    rest: Option<&'a str>,
    /// Whether it is between `{{` and `}}`.
    is_in_braces: bool,
    /// Whether a shell would read it as part of a quoted string.
    is_in_quotes: bool,
}

impl Place<'_> {
    /// Returns whether empty text would unset a field, or let a route match every host.
    fn needs_a_value(self) -> bool {
        match (self.site, self.rest) {
            (Site::Setting | Site::Route, Some("")) => true,
            (Site::Route, Some(rest)) => rest.starts_with('/'),
            _ => false,
        }
    }
}
