//! Splits the input of `produce` into bodies.

use std::io::{BufRead, Cursor, Read};

use anyhow::{Context, Result, ensure};
use quorate_base::env::TextFormat;

/// Below the default size of a frame, beyond which a broker closes the connection instead of returning an error.
const BODY_BYTES_MAX: u64 = 15 << 20;
const UTF8_MARK: &[u8] = b"\xef\xbb\xbf";
const READ: &str = "read standard input";

/// Returns all bytes, unchanged.
pub(super) fn whole(input: impl Read) -> Result<Vec<u8>> {
    let mut body = Vec::new();
    input.take(BODY_BYTES_MAX + 1).read_to_end(&mut body).context(READ)?;
    ensure!(body.len() as u64 <= BODY_BYTES_MAX, "the input has more than {BODY_BYTES_MAX} bytes; split it");
    ensure!(!body.is_empty(), "the input is empty, and a message needs a body");
    Ok(body)
}

/// The lines without their ends and byte order marks. UTF-16 and UTF-32 become UTF-8; other bytes stay as they are.
pub(super) struct Lines<'a> {
    input: Box<dyn BufRead + 'a>,
    number: u64,
}

impl<'a> Lines<'a> {
    pub(super) fn new(mut input: impl BufRead + 'a) -> Result<Self> {
        let start = input.fill_buf().context(READ)?;
        let format = TextFormat::of_properties(start);
        // Without a mark, the line end tells text from binary data that has a zero at its start.
        let is_text = || {
            start[0] >= 0xfe
                || start.starts_with(b"\0\0\xfe")
                || start.windows(2).any(|pair| matches!(pair, b"\n\0" | b"\0\n"))
        };
        if !format.is_wide() || !is_text() {
            return Ok(Self { input: Box::new(input), number: 0 });
        }
        let mut bytes = Vec::new();
        input.read_to_end(&mut bytes).context(READ)?;
        let text = format.decode(&bytes).into_owned();
        ensure!(
            !text.contains([char::REPLACEMENT_CHARACTER, '\0']),
            "the input starts like UTF-16 or UTF-32, but is not valid text; convert it to UTF-8, or send it with --whole"
        );
        Ok(Self { input: Box::new(Cursor::new(text)), number: 0 })
    }

    /// Returns the next line that is not empty, with its number.
    pub(super) fn read(&mut self) -> Result<Option<(u64, Vec<u8>)>> {
        loop {
            let mut line = Vec::new();
            self.number += 1;
            let length =
                (&mut self.input).take(BODY_BYTES_MAX + 1).read_until(b'\n', &mut line).context(READ)?;
            ensure!(
                length as u64 <= BODY_BYTES_MAX,
                "line {} has more than {BODY_BYTES_MAX} bytes; split it",
                self.number
            );
            let body = line.strip_suffix(b"\r\n").or(line.strip_suffix(b"\n")).unwrap_or(&line);
            match body.strip_prefix(UTF8_MARK).unwrap_or(body) {
                _ if length == 0 => return Ok(None),
                [] => {}
                body => return Ok(Some((self.number, body.to_vec()))),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bodies(input: &[u8]) -> Result<Vec<Vec<u8>>> {
        let mut lines = Lines::new(input)?;
        std::iter::from_fn(|| lines.read().transpose()).map(|line| Ok(line?.1)).collect()
    }

    #[test]
    fn every_unicode_encoding_gives_the_same_lines() {
        for text in ["\u{feff}one\r\n\r\n上\u{10a}\r\n", "one\n上\u{10a}"] {
            let wide = |bytes: fn(u16) -> [u8; 2]| Vec::from_iter(text.encode_utf16().flat_map(bytes));
            let utf32 = text.chars().flat_map(|c| u32::from(c).to_le_bytes()).collect();
            for input in [text.into(), wide(u16::to_le_bytes), wide(u16::to_be_bytes), utf32] {
                assert_eq!(bodies(&input).unwrap(), ["one", "上\u{10a}"].map(str::as_bytes), "{input:?}");
            }
        }
    }

    #[test]
    fn binary_data_stays_unchanged_or_is_rejected() {
        assert_eq!(bodies(b"a\0\xff\n\xe9").unwrap(), [&b"a\0\xff"[..], b"\xe9"]);
        assert!(bodies(b"\xff\xfea\0\n").is_err());
        assert_eq!(whole(&b"\xff\xfea\0\n"[..]).unwrap(), b"\xff\xfea\0\n");
        assert!(bodies(b"").unwrap().is_empty());
    }
}
