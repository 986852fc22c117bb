//! Cuts JSON text into tokens. Shared by the reader of bodies and the reader of frame headers.

use std::borrow::Cow;
use std::ops::Range;

use quorate_base::byte_search::find_either;

/// Why a text is not JSON, even by fastjson's standards.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// The text ends within a value.
    #[error("unexpected end of input")]
    End,
    /// Something else should stand at this byte.
    #[error("expected {expected} at byte {at}")]
    Unexpected {
        /// What should stand there.
        expected: &'static str,
        /// Where, in bytes from the start.
        at: usize,
    },
    /// Values are nested deeper than [`DEPTH_MAX`].
    #[error("nesting depth exceeds {DEPTH_MAX}")]
    Depth,
}

/// How deep values may be nested: far more than any body has, and far less than the stack bears.
pub(super) const DEPTH_MAX: u32 = 64;

/// A position in a text.
#[derive(Debug, Clone)]
pub(in crate::remoting) struct Scanner<'a> {
    text: &'a str,
    at: usize,
}

impl<'a> Scanner<'a> {
    pub(in crate::remoting) fn new(text: &'a str) -> Self {
        Self { text, at: 0 }
    }

    /// Returns the number of bytes that have been read.
    pub(super) fn position(&self) -> usize {
        self.at
    }

    /// Skips blanks and returns the next byte without taking it.
    #[inline]
    pub(in crate::remoting) fn peek(&mut self) -> Option<u8> {
        loop {
            match self.text.as_bytes().get(self.at) {
                Some(b' ' | b'\t' | b'\r' | b'\n' | 0x08 | 0x0c) => self.at += 1,
                next => return next.copied(),
            }
        }
    }

    /// Takes `byte` if it is next.
    #[inline]
    pub(in crate::remoting) fn take(&mut self, byte: u8) -> bool {
        let found = self.peek() == Some(byte);
        if found {
            self.at += 1;
        }
        found
    }

    /// Takes `byte` or fails.
    #[inline]
    pub(in crate::remoting) fn expect(&mut self, byte: u8, expected: &'static str) -> Result<(), Fault> {
        if self.take(byte) { Ok(()) } else { Err(self.unexpected(expected)) }
    }

    /// Takes all commas that are next; fastjson tolerates surplus ones.
    #[inline]
    pub(in crate::remoting) fn skip_commas(&mut self) {
        while self.take(b',') {}
    }

    pub(super) fn unexpected(&self, expected: &'static str) -> Fault {
        if self.at >= self.text.len() { Fault::End } else { Fault::Unexpected { expected, at: self.at } }
    }

    /// True if the next token is a text in quotes of either kind.
    #[inline]
    pub(in crate::remoting) fn is_string(&mut self) -> bool {
        matches!(self.peek(), Some(b'"' | b'\''))
    }

    /// Takes a text in quotes.
    #[inline]
    pub(in crate::remoting) fn string(&mut self) -> Result<Cow<'a, str>, Fault> {
        let quote = self.opening_quote()?;
        let plain = self.plain(quote)?;
        if self.text.as_bytes().get(self.at) == Some(&quote) {
            self.at += 1;
            return Ok(Cow::Borrowed(plain));
        }
        let mut text = plain.to_owned();
        self.append_rest(quote, &mut text)?;
        Ok(Cow::Owned(text))
    }

    /// Takes `text` if it is next, without blanks before it.
    #[inline(always)]
    pub(in crate::remoting) fn take_text(&mut self, text: &str) -> bool {
        let found = self.text.as_bytes().get(self.at..).is_some_and(|rest| rest.starts_with(text.as_bytes()));
        self.at += if found { text.len() } else { 0 };
        found
    }

    /// Takes all members that have a plain key and a plain text, and calls `each` with the positions of both.
    #[inline(always)]
    pub(in crate::remoting) fn plain_members(&mut self, mut each: impl FnMut(Range<usize>, Range<usize>)) {
        // A copy stays in registers.
        let mut ahead = self.clone();
        while let Some(key) = ahead.plain_key()
            && let Some(value) = ahead.plain_string()
        {
            each(key, value);
            self.at = ahead.at;
        }
    }

    /// Takes `"key":`, with a comma before it, if it has no blanks between tokens and no escapes. Returns the position of the key.
    ///
    /// Nearly all of a header has such plain tokens. These methods take nothing if they return `None`.
    #[inline(always)]
    pub(in crate::remoting) fn plain_key(&mut self) -> Option<Range<usize>> {
        let bytes = self.text.as_bytes();
        let key = match bytes.get(self.at..)? {
            // The fields of a send have one letter.
            &[b',', open, b'a'..=b'z', close, colon, ..] if [open, close, colon] == *b"\"\":" => {
                self.at + 2..self.at + 3
            }
            rest => {
                let start = self.at
                    + if rest.starts_with(b",\"") { 2 } else { rest.starts_with(b"\"").then_some(1)? };
                let end = find_either(bytes, start, b'"', b'\\');
                bytes.get(end..)?.starts_with(b"\":").then_some(start..end)?
            }
        };
        self.at = key.end + 2;
        Some(key)
    }

    /// Takes a text in double quotes that has no escapes, and returns its position.
    #[inline(always)]
    pub(in crate::remoting) fn plain_string(&mut self) -> Option<Range<usize>> {
        let (bytes, start) = (self.text.as_bytes(), self.at + 1);
        (bytes.get(self.at) == Some(&b'"')).then_some(())?;
        let end = find_either(bytes, start, b'"', b'\\');
        (bytes.get(end) == Some(&b'"')).then_some(())?;
        self.at = end + 1;
        Some(start..end)
    }

    /// Takes the digits of a 32-bit number that ends its member.
    #[inline(always)]
    pub(in crate::remoting) fn plain_number(&mut self) -> Option<i32> {
        let mut number = 0;
        for (digits, byte) in self.text.as_bytes().get(self.at..)?.iter().take(11).enumerate() {
            if !byte.is_ascii_digit() {
                let number =
                    i32::try_from(number).ok().filter(|_| digits > 0 && matches!(byte, b',' | b'}'))?;
                self.at += digits;
                return Some(number);
            }
            number = number * 10 + u64::from(byte - b'0');
        }
        None
    }

    /// Takes a text in quotes and appends it to `out`.
    #[inline]
    pub(in crate::remoting) fn append_string(&mut self, out: &mut String) -> Result<(), Fault> {
        let quote = self.opening_quote()?;
        self.append_rest(quote, out)
    }

    #[inline]
    fn opening_quote(&mut self) -> Result<u8, Fault> {
        let Some(quote @ (b'"' | b'\'')) = self.peek() else {
            return Err(self.unexpected("a quoted string"));
        };
        self.at += 1;
        Ok(quote)
    }

    /// Takes the text up to the next `quote` or backslash, or to the end.
    #[inline(always)]
    fn plain(&mut self, quote: u8) -> Result<&'a str, Fault> {
        let end = find_either(self.text.as_bytes(), self.at, quote, b'\\');
        let plain = self.text.get(self.at..end).ok_or(Fault::End)?;
        self.at = end;
        Ok(plain)
    }

    /// Takes the rest of a text and its closing quote.
    fn append_rest(&mut self, quote: u8, out: &mut String) -> Result<(), Fault> {
        let mut rest = self.text.get(self.at..).ok_or(Fault::End)?;
        loop {
            let plain;
            (plain, rest) = rest.split_at(find_either(rest.as_bytes(), 0, quote, b'\\'));
            out.push_str(plain);
            // The separators of message properties.
            if let Some(after) = rest.strip_prefix("\\u0001") {
                out.push('\u{1}');
                rest = after;
            } else if let Some(after) = rest.strip_prefix("\\u0002") {
                out.push('\u{2}');
                rest = after;
            } else {
                let next = rest.bytes().next().ok_or(Fault::End)?;
                self.at = self.text.len() - rest.len() + 1;
                if next == quote {
                    return Ok(());
                }
                self.escape(out)?;
                rest = self.text.get(self.at..).ok_or(Fault::End)?;
            }
        }
    }

    /// Takes what follows a backslash.
    #[inline(never)]
    fn escape(&mut self, out: &mut String) -> Result<(), Fault> {
        let rest = self.text.get(self.at..).unwrap_or_default();
        let next = rest.chars().next().ok_or(Fault::End)?;
        self.at += next.len_utf8();
        match next {
            'b' => out.push('\u{8}'),
            'f' => out.push('\u{c}'),
            'n' => out.push('\n'),
            'r' => out.push('\r'),
            't' => out.push('\t'),
            'v' => out.push('\u{b}'),
            '0' => out.push('\0'),
            'u' => {
                let unit = self.hex(4)?;
                self.utf16(unit, out)?;
            }
            'x' => {
                let unit = self.hex(2)?;
                out.push(char::from_u32(unit).unwrap_or(char::REPLACEMENT_CHARACTER));
            }
            other => out.push(other),
        }
        Ok(())
    }

    /// Adds a UTF-16 unit, with its second half if it is the first of a pair. A lone half cannot be represented.
    fn utf16(&mut self, unit: u32, out: &mut String) -> Result<(), Fault> {
        let mut code = unit;
        if (0xd800..0xdc00).contains(&unit) && self.text.as_bytes().get(self.at..self.at + 2) == Some(br"\u")
        {
            let before = self.at;
            self.at += 2;
            let low = self.hex(4)?;
            if (0xdc00..0xe000).contains(&low) {
                code = 0x10000 + ((unit - 0xd800) << 10) + (low - 0xdc00);
            } else {
                self.at = before;
            }
        }
        out.push(char::from_u32(code).unwrap_or(char::REPLACEMENT_CHARACTER));
        Ok(())
    }

    fn hex(&mut self, digits: usize) -> Result<u32, Fault> {
        let text = self.text.get(self.at..self.at + digits).ok_or_else(|| self.unexpected("hex digits"))?;
        let value = text.chars().try_fold(0, |value, digit| Some(value << 4 | digit.to_digit(16)?));
        let value = value.ok_or_else(|| self.unexpected("hex digits"))?;
        self.at += digits;
        Ok(value)
    }

    /// Takes a bare word: a number, `true`, `false`, `null`, or a key without quotes.
    pub(in crate::remoting) fn word(&mut self) -> Result<&'a str, Fault> {
        self.peek();
        let rest = self.text.get(self.at..).unwrap_or_default();
        let length = rest
            .bytes()
            .take_while(|b| {
                b.is_ascii_alphanumeric() || matches!(b, b'-' | b'+' | b'.' | b'_' | b'$') || *b >= 0x80
            })
            .count();
        let word = rest.get(..length).unwrap_or_default();
        if word.is_empty() {
            return Err(self.unexpected("a value"));
        }
        self.at += length;
        Ok(word)
    }

    /// Takes any value as a text; `None` for `null`. Objects and arrays come as their JSON.
    pub(in crate::remoting) fn text_value(&mut self) -> Result<Option<Cow<'a, str>>, Fault> {
        match self.peek() {
            Some(b'"' | b'\'') => self.string().map(Some),
            Some(b'{' | b'[') => self.skip_value(0).map(|text| Some(Cow::Borrowed(text))),
            _ => self.word().map(|word| if word == "null" { None } else { Some(Cow::Borrowed(word)) }),
        }
    }

    /// Takes any value and returns its text. Does not recurse.
    pub(in crate::remoting) fn skip_value(&mut self, depth: u32) -> Result<&'a str, Fault> {
        self.peek();
        let start = self.at;
        let mut open = 0;
        loop {
            match self.peek() {
                Some(b'{' | b'[') => {
                    self.at += 1;
                    open += 1;
                    if depth + open > DEPTH_MAX {
                        return Err(Fault::Depth);
                    }
                }
                Some(b'}' | b']') if open > 0 => {
                    self.at += 1;
                    open -= 1;
                }
                Some(b',' | b':') if open > 0 => self.at += 1,
                Some(b'"' | b'\'') => {
                    self.string()?;
                }
                _ => {
                    self.word()?;
                }
            }
            if open == 0 {
                return Ok(self.text.get(start..self.at).unwrap_or_default());
            }
        }
    }

    /// True if nothing but blanks is left.
    pub(super) fn at_end(&mut self) -> bool {
        self.peek().is_none()
    }
}
