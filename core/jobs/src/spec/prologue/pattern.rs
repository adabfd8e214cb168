//! Scans file name patterns such as `%x-%4j.out`. The caller knows what each letter means.

use std::fmt::{self, Display};

use caprock_model::shell;

/// The widest padding of a number, as in Slurm.
const WIDTH_MAX: usize = 10;

/// A percent sign with what follows it.
pub(super) struct Placeholder<'a> {
    digits: &'a str,
    /// It is `None` at the end of the pattern.
    pub letter: Option<char>,
}

impl Placeholder<'_> {
    pub fn width(&self) -> usize {
        self.digits.parse().unwrap_or(0).min(WIDTH_MAX)
    }

    /// Pads a number with zeros to the placeholder's width.
    pub fn pad(&self, number: impl Into<u128>) -> String {
        format!("{:01$}", number.into(), self.width())
    }
}

impl Display for Placeholder<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "%{}{}", self.digits, String::from_iter(self.letter))
    }
}

/// What a placeholder stands for.
pub(super) enum Value {
    Text(String),
    /// A quoted expansion, for a value that only the task's shell knows.
    Shell(String),
}

/// Replaces the placeholders of a pattern, and returns one word of the shell.
pub(super) fn fill<E>(
    pattern: &str,
    value_of: impl Fn(&Placeholder<'_>) -> Result<Value, E>,
) -> Result<String, E> {
    let (mut word, mut text, mut rest) = (String::new(), String::new(), pattern);
    while let Some((before, after)) = rest.split_once('%') {
        text.push_str(before);
        let is_digit = |c: char| c.is_ascii_digit();
        let mut letters = after.trim_start_matches(is_digit).chars();
        let digits = &after[..after.len() - letters.as_str().len()];
        let letter = letters.next();
        match value_of(&Placeholder { digits, letter })? {
            Value::Text(value) => text += &value,
            Value::Shell(code) => word += &(shell::word(&std::mem::take(&mut text)) + &code),
        }
        rest = letters.as_str();
    }
    Ok(word + &shell::word(&(text + rest)))
}
