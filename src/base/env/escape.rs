//! Escapes control characters in text that goes to a log or a terminal.

use std::fmt::{self, Display, Write};

/// Displays a value on one line, with no character that a terminal would interpret.
///
/// The escapes are also valid in a JSON string, so an escaped JSON document keeps its meaning.
pub struct Escaped<T>(pub T);

impl<T: Display> Display for Escaped<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(Escaping(f), "{}", self.0)
    }
}

struct Escaping<W>(W);

impl<W: Write> Write for Escaping<W> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let mut rest = text;
        while let Some((at, character)) = rest.char_indices().find(|(_, character)| is_control(*character)) {
            self.0.write_str(&rest[..at])?;
            match character {
                '\n' => self.0.write_str("\\n")?,
                '\r' => self.0.write_str("\\r")?,
                '\t' => self.0.write_str("\\t")?,
                _ => write!(self.0, "\\u{:04x}", u32::from(character))?,
            }
            rest = &rest[at + character.len_utf8()..];
        }
        self.0.write_str(rest)
    }
}

/// Returns whether a character controls a terminal, breaks a line, changes the text direction or has no width.
pub fn is_control(character: char) -> bool {
    character.is_control()
        || matches!(
            character,
            '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{feff}'
        )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_control_characters_are_escaped() {
        for (text, expected) in [
            ("plain \"text\" C:\\dir 消息 🚀", "plain \"text\" C:\\dir 消息 🚀"),
            ("a\r\nb\tc", "a\\r\\nb\\tc"),
            ("\0\u{1b}[2J\u{7f}\u{9b}", "\\u0000\\u001b[2J\\u007f\\u009b"),
            ("\u{2028}\u{202e}\u{feff}", "\\u2028\\u202e\\ufeff"),
        ] {
            assert_eq!(Escaped(text).to_string(), expected);
        }
    }
}
