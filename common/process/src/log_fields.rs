//! Keeps each event of a text log on one line. Messages and fields contain text from clients, which
//! could otherwise forge other lines or control the reader's terminal.

use std::fmt::{self, Write};

use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};

/// Formats the message and the fields as usual, with control characters as escape sequences.
#[derive(Debug, Clone, Copy)]
pub struct OneLine;

impl<'writer> FormatFields<'writer> for OneLine {
    fn format_fields<R: RecordFields>(&self, writer: Writer<'writer>, fields: R) -> fmt::Result {
        DefaultFields::new().format_fields(Writer::new(&mut Escaping(writer)), fields)
    }
}

struct Escaping<W>(W);

impl<W: Write> Write for Escaping<W> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let mut plain = 0;
        for (at, special) in text.match_indices(needs_escape) {
            write!(self.0, "{}{}", &text[plain..at], special.escape_default())?;
            plain = at + special.len();
        }
        self.0.write_str(&text[plain..])
    }
}

/// Unicode also has separators of lines and paragraphs, and characters that reorder a line.
fn needs_escape(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_control_characters_are_escaped() {
        let mut line = Escaping(String::new());
        let text = "é\"\n\r\x1b[1m\u{85}\u{2028}\u{202e}ß";
        line.write_str(text).unwrap();
        assert_eq!(line.0, r#"é"\n\r\u{1b}[1m\u{85}\u{2028}\u{202e}ß"#);
    }
}
