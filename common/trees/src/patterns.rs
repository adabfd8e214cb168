//! The patterns of gitignore(5). The glob libraries differ from Git in classes, braces and escapes,
//! and the CLI and the Python package must choose the same files as Git.

use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use crate::entry::{cannot, invalid, quoted};

/// The lines of one ignore file.
#[derive(Debug)]
pub struct Patterns {
    /// The directory to which they are relative.
    base: PathBuf,
    lines: Vec<Line>,
    ignores_case: bool,
}

#[derive(Debug)]
struct Line {
    is_negated: bool,
    needs_directory: bool,
    /// The parts between its slashes. `None` is `**`.
    parts: Vec<Option<Vec<Token>>>,
}

#[derive(Debug, PartialEq, Eq)]
enum Token {
    Star,
    Byte(u8),
    /// Whether each byte is in a class.
    Class(Vec<bool>),
}

impl Patterns {
    /// Reads an ignore file, if it exists.
    pub fn read(file: &Path, base: &Path, ignores_case: bool) -> io::Result<Option<Self>> {
        if !file.is_file() {
            return Ok(None);
        }
        let bytes = std::fs::read(file).map_err(|error| cannot("read", file, error))?;
        // PowerShell writes UTF-16, in which no pattern would match.
        if bytes.contains(&0) {
            let file = quoted(file);
            return Err(invalid(format!("{file} is not UTF-8: save it as UTF-8")));
        }
        let text = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes);
        // Otherwise a carriage return may be part of a name, as in the pattern for macOS' icons.
        let separator = if text.contains(&b'\n') { b'\n' } else { b'\r' };
        let lines = text.split(|byte| *byte == separator);
        Ok(Some(Self::new(lines, base, ignores_case)))
    }

    pub fn new<'a>(lines: impl Iterator<Item = &'a [u8]>, base: &Path, ignores_case: bool) -> Self {
        let lines = lines.filter_map(|line| Line::parse(&folded(line, ignores_case)));
        Self {
            base: base.to_owned(),
            lines: lines.collect(),
            ignores_case,
        }
    }

    /// Returns whether the last line that matches a path ignores it.
    pub fn ignores(&self, path: &Path, is_directory: bool) -> Option<bool> {
        let below = path.strip_prefix(&self.base).ok()?;
        let below = folded(below.as_os_str().as_bytes(), self.ignores_case);
        let names: Vec<&[u8]> = below.split(|byte| *byte == b'/').collect();
        let mut lines = self.lines.iter().rev();
        let found = lines.find(|it| (is_directory || !it.needs_directory) && it.matches(&names));
        found.map(|line| !line.is_negated)
    }
}

/// Like Git, this knows only the case of ASCII letters.
pub fn folded(text: &[u8], ignores_case: bool) -> Vec<u8> {
    if ignores_case {
        text.to_ascii_lowercase()
    } else {
        text.to_vec()
    }
}

impl Line {
    /// Returns `None` for a comment, and for a malformed pattern, which matches nothing.
    fn parse(line: &[u8]) -> Option<Self> {
        let line = without_trailing_spaces(line.strip_suffix(b"\r").unwrap_or(line));
        if line.is_empty() || line.starts_with(b"#") {
            return None;
        }
        let (negated, of_directory) = (line.strip_prefix(b"!"), line.ends_with(b"/"));
        let body = negated.unwrap_or(line);
        let body = body.strip_suffix(b"/").unwrap_or(body);
        let tokens = tokens_of(body.strip_prefix(b"/").unwrap_or(body))?;
        let mut parts = vec![Vec::new()];
        for token in tokens {
            match token {
                Token::Byte(b'/') => parts.push(Vec::new()),
                other => parts.last_mut()?.push(other),
            }
        }
        let is_any = |part: &Vec<Token>| part.len() > 1 && part.iter().all(|it| *it == Token::Star);
        let parts = parts.into_iter().map(|it| (!is_any(&it)).then_some(it));
        let mut parts: Vec<_> = parts.collect();
        // `a/**` matches everything in `a`, but not `a`.
        if parts.last()?.is_none() {
            parts.push(Some(vec![Token::Star]));
        }
        if !body.contains(&b'/') {
            parts.insert(0, None);
        }
        Some(Self {
            is_negated: negated.is_some(),
            needs_directory: of_directory,
            parts,
        })
    }

    fn matches(&self, names: &[&[u8]]) -> bool {
        let is_name = |part: &Option<Vec<Token>>, name: &&[u8]| {
            let tokens = part.as_deref().unwrap_or_default();
            matches(tokens, name, |it| *it == Token::Star, Token::accepts)
        };
        // The last name decides for most paths, and no pattern ends with `**`.
        let mut last = self.parts.last().zip(names.last()).into_iter();
        last.all(|(part, name)| is_name(part, name))
            && matches(&self.parts, names, Option::is_none, is_name)
    }
}

impl Token {
    fn accepts(&self, byte: &u8) -> bool {
        match self {
            Self::Star => true,
            Self::Byte(own) => own == byte,
            Self::Class(members) => members[usize::from(*byte)],
        }
    }
}

/// Matches a sequence against a pattern in which a star stands for any number of elements. Only
/// the last star is ever tried again, so no pattern takes exponential time.
fn matches<P, T>(
    pattern: &[P],
    sequence: &[T],
    is_star: impl Fn(&P) -> bool,
    accepts: impl Fn(&P, &T) -> bool,
) -> bool {
    let (mut in_pattern, mut position, mut last_star) = (0, 0, None);
    while position < sequence.len() {
        match pattern.get(in_pattern) {
            Some(element) if is_star(element) => {
                in_pattern += 1;
                last_star = Some((in_pattern, position));
            }
            Some(element) if accepts(element, &sequence[position]) => {
                in_pattern += 1;
                position += 1;
            }
            _ => {
                let Some((after_star, start)) = last_star else {
                    return false;
                };
                (in_pattern, position) = (after_star, start + 1);
                last_star = Some((in_pattern, position));
            }
        }
    }
    pattern[in_pattern..].iter().all(is_star)
}

fn without_trailing_spaces(line: &[u8]) -> &[u8] {
    let (mut end, mut is_escaped) = (0, false);
    for (position, byte) in line.iter().enumerate() {
        if *byte != b' ' || is_escaped {
            end = position + 1;
        }
        is_escaped = *byte == b'\\' && !is_escaped;
    }
    &line[..end]
}

fn tokens_of(mut text: &[u8]) -> Option<Vec<Token>> {
    let mut tokens = Vec::new();
    while let Some(byte) = text.split_off_first() {
        tokens.push(match byte {
            b'*' => Token::Star,
            b'?' => Token::Class(vec![true; 256]),
            b'[' => Token::Class(take_class(&mut text)?),
            b'\\' => Token::Byte(*text.split_off_first()?),
            _ => Token::Byte(*byte),
        });
    }
    Some(tokens)
}

/// Reads what follows the opening bracket of a class.
fn take_class(text: &mut &[u8]) -> Option<Vec<bool>> {
    let is_negated = matches!(text.first()?, b'!' | b'^');
    *text = &text[usize::from(is_negated)..];
    let mut members = vec![is_negated; 256];
    let (mut previous, mut is_first) = (None, true);
    loop {
        let mut byte = *text.split_off_first()?;
        if byte == b']' && !is_first {
            return Some(members);
        }
        is_first = false;
        if byte == b'['
            && let Some(end) = text.iter().position(|it| *it == b']')
            && let [b':', name @ .., b':'] = &text[..end]
        {
            let contains = named_class(name)?;
            for member in (0..=u8::MAX).filter(contains) {
                members[usize::from(member)] = !is_negated;
            }
            (*text, previous) = (&text[end + 1..], None);
            continue;
        }
        let start = previous.filter(|_| byte == b'-' && !text.starts_with(b"]"));
        if start.is_some() {
            byte = *text.split_off_first()?;
        }
        if byte == b'\\' {
            byte = *text.split_off_first()?;
        }
        for member in start.unwrap_or(byte)..=byte {
            members[usize::from(member)] = !is_negated;
        }
        previous = start.is_none().then_some(byte);
    }
}

fn named_class(name: &[u8]) -> Option<fn(&u8) -> bool> {
    Some(match name {
        b"alnum" => u8::is_ascii_alphanumeric,
        b"alpha" => u8::is_ascii_alphabetic,
        b"blank" => |byte| b" \t".contains(byte),
        b"cntrl" => u8::is_ascii_control,
        b"digit" => u8::is_ascii_digit,
        b"graph" => u8::is_ascii_graphic,
        b"lower" => u8::is_ascii_lowercase,
        b"print" => |byte| (b' '..=b'~').contains(byte),
        b"punct" => u8::is_ascii_punctuation,
        b"space" => |byte| b" \t\n\r".contains(byte),
        b"upper" => u8::is_ascii_uppercase,
        b"xdigit" => u8::is_ascii_hexdigit,
        _ => return None,
    })
}

/// Returns a pattern for one path below an ignore file. It has only printable ASCII characters
/// other than the colon, so `?` stands for each of the others.
pub fn pattern_for(path: &Path) -> String {
    let mut pattern = String::from("/");
    for byte in path.as_os_str().as_bytes() {
        match byte {
            b'*' | b'?' | b'[' | b'\\' | b' ' => pattern.extend(['\\', char::from(*byte)]),
            _ if byte.is_ascii_graphic() && *byte != b':' => pattern.push(char::from(*byte)),
            _ => pattern.push('?'),
        }
    }
    pattern
}
