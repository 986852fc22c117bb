//! Decodes the text files that people edit. Every reader of such a file starts here.
//!
//! Editors and shells add byte order marks, save UTF-16, and use any of three line ends.

use std::borrow::Cow;

const MARK: char = '\u{feff}';
/// Stands for a malformed sequence. Unicode reserves this noncharacter for internal use.
const MALFORMED: &str = "\u{fdd0}";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Encoding {
    Utf8,
    Latin1,
    Utf16Le,
    Utf16Be,
    Utf32Le,
    Utf32Be,
}

/// The encoding of a file, and whether it starts with a byte order mark.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TextFormat {
    encoding: Encoding,
    mark: &'static [u8],
}

impl TextFormat {
    /// Without a byte order mark, the first character decides, which is ASCII in every file type that Quorate reads.
    fn detect(bytes: &[u8]) -> Self {
        let (encoding, mark): (_, &'static [u8]) = match bytes {
            [0xef, 0xbb, 0xbf, ..] => (Encoding::Utf8, b"\xef\xbb\xbf"),
            [0xff, 0xfe, 0, 0, ..] => (Encoding::Utf32Le, b"\xff\xfe\0\0"),
            [0, 0, 0xfe, 0xff, ..] => (Encoding::Utf32Be, b"\0\0\xfe\xff"),
            [0xff, 0xfe, ..] => (Encoding::Utf16Le, b"\xff\xfe"),
            [0xfe, 0xff, ..] => (Encoding::Utf16Be, b"\xfe\xff"),
            [1..=127, 0, 0, 0, ..] => (Encoding::Utf32Le, b""),
            [0, 0, 0, 1..=127, ..] => (Encoding::Utf32Be, b""),
            [1..=127, 0, ..] => (Encoding::Utf16Le, b""),
            [0, 1..=127, ..] => (Encoding::Utf16Be, b""),
            _ => (Encoding::Utf8, b""),
        };
        Self { encoding, mark }
    }

    /// Detects the format of a `.properties` file, which is ISO-8859-1 unless it is valid Unicode.
    pub fn of_properties(bytes: &[u8]) -> Self {
        let format = Self::detect(bytes);
        let is_latin1 = !format.is_wide() && str::from_utf8(bytes).is_err();
        if is_latin1 { Self { encoding: Encoding::Latin1, ..format } } else { format }
    }

    /// Returns true for UTF-16 and UTF-32.
    pub fn is_wide(self) -> bool {
        !matches!(self.encoding, Encoding::Utf8 | Encoding::Latin1)
    }

    /// Keeps the line ends, and replaces malformed sequences with U+FFFD. Removes a byte order mark from the start of every
    /// line, because concatenated files have several.
    pub fn decode(self, bytes: &[u8]) -> Cow<'_, str> {
        let bytes = bytes.strip_prefix(self.mark).unwrap_or(bytes);
        let text = match self.encoding {
            Encoding::Utf8 => encoding_rs::UTF_8.decode_without_bom_handling(bytes).0,
            Encoding::Latin1 => encoding_rs::mem::decode_latin1(bytes),
            Encoding::Utf16Le => encoding_rs::UTF_16LE.decode_without_bom_handling(bytes).0,
            Encoding::Utf16Be => encoding_rs::UTF_16BE.decode_without_bom_handling(bytes).0,
            Encoding::Utf32Le => Cow::Owned(utf32(bytes, u32::from_le_bytes)),
            Encoding::Utf32Be => Cow::Owned(utf32(bytes, u32::from_be_bytes)),
        };
        if !text.contains(MARK) {
            return text;
        }
        Cow::Owned(text.split_inclusive(['\r', '\n']).map(|line| line.trim_start_matches(MARK)).collect())
    }

    /// Encodes the new content of a file like the old one.
    pub fn encode(self, text: &str) -> Vec<u8> {
        let (mut bytes, code_points) = (self.mark.to_vec(), text.chars().map(u32::from));
        match self.encoding {
            Encoding::Utf8 => bytes.extend_from_slice(text.as_bytes()),
            Encoding::Latin1 => bytes.extend(code_points.map(|point| u8::try_from(point).unwrap_or(b'?'))),
            Encoding::Utf16Le => bytes.extend(text.encode_utf16().flat_map(u16::to_le_bytes)),
            Encoding::Utf16Be => bytes.extend(text.encode_utf16().flat_map(u16::to_be_bytes)),
            Encoding::Utf32Le => bytes.extend(code_points.flat_map(u32::to_le_bytes)),
            Encoding::Utf32Be => bytes.extend(code_points.flat_map(u32::to_be_bytes)),
        }
        bytes
    }
}

fn utf32(bytes: &[u8], code_point: fn([u8; 4]) -> u32) -> String {
    let character = |unit: &[u8]| char::from_u32(code_point(unit.try_into().ok()?));
    bytes.chunks(4).map(|unit| character(unit).unwrap_or(char::REPLACEMENT_CHARACTER)).collect()
}

/// Decodes a file, with `\n` for every line end. Malformed sequences become a marker, so a comment may have any encoding; check
/// values with [`is_malformed`].
pub fn decode_text(bytes: &[u8]) -> Cow<'_, str> {
    let format = TextFormat::detect(bytes);
    let mut text = format.decode(bytes);
    // Valid UTF-8 can contain U+FFFD itself, for example in a password.
    if text.contains(char::REPLACEMENT_CHARACTER) && (format.is_wide() || str::from_utf8(bytes).is_err()) {
        text = Cow::Owned(text.replace(char::REPLACEMENT_CHARACTER, MALFORMED));
    }
    if text.contains('\r') { Cow::Owned(text.replace("\r\n", "\n").replace('\r', "\n")) } else { text }
}

/// Returns whether a part of a decoded text had bytes that are invalid in the file's encoding.
pub fn is_malformed(text: &str) -> bool {
    text.contains(MALFORMED)
}

/// Replaces the comments and trailing commas of a JSON text with spaces, so that lines and columns stay as they are.
pub fn without_json_comments(text: &str) -> String {
    let (mut bytes, mut at, mut comma) = (text.as_bytes().to_vec(), 0_usize, None::<usize>);
    while let Some(&byte) = bytes.get(at) {
        let comment_len = match &bytes[at..] {
            [b'/', b'/', rest @ ..] => Some(2 + memchr::memchr(b'\n', rest).unwrap_or(rest.len())),
            [b'/', b'*', rest @ ..] => memchr::memmem::find(rest, b"*/").map(|len| len + 4),
            _ => None,
        };
        if let Some(len) = comment_len {
            bytes[at..at + len].iter_mut().filter(|byte| **byte != b'\n').for_each(|byte| *byte = b' ');
            at += len;
            continue;
        }
        if !byte.is_ascii_whitespace() {
            if let (Some(trailing), b'}' | b']') = (comma, byte) {
                bytes[trailing] = b' ';
            }
            comma = (byte == b',').then_some(at);
        }
        at += 1;
        if byte == b'"' || byte == b'\'' {
            while let Some(&inner) = bytes.get(at).filter(|inner| **inner != byte) {
                at += if inner == b'\\' { 2 } else { 1 };
            }
            at += 1;
        }
    }
    String::from_utf8(bytes).expect("a comment starts and ends between characters")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn every_encoding_is_detected_and_written_back() {
        for text in ["a=é😀\r\nb\rc\n", "\u{feff}a=é😀\r\nb\rc\n"] {
            for bytes in [
                text.as_bytes().to_vec(),
                text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
                text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
                text.chars().map(u32::from).flat_map(u32::to_le_bytes).collect(),
                text.chars().map(u32::from).flat_map(u32::to_be_bytes).collect(),
            ] {
                assert_eq!(decode_text(&bytes), "a=é😀\nb\nc\n", "{bytes:?}");
                let format = TextFormat::of_properties(&bytes);
                assert_eq!(format.encode(&format.decode(&bytes)), bytes);
            }
        }
        assert_eq!(decode_text("\u{feff}a\n\u{feff}b".as_bytes()), "a\nb");
        assert!(is_malformed(&decode_text(b"caf\xe9")));
        assert!(!is_malformed(&decode_text("caf\u{fffd}".as_bytes())));
    }

    #[test]
    fn json_comments_and_trailing_commas_become_spaces() {
        for (text, expected) in [
            ("{ // it's\n\"a\": [1,], /* é\n*/ }", "{        \n\"a\": [1 ]       \n   }"),
            (r#"{"u": "http://h/*,]\"//", 'v': '//'}"#, r#"{"u": "http://h/*,]\"//", 'v': '//'}"#),
            ("1 /* open", "1 /* open"),
        ] {
            assert_eq!(without_json_comments(text), expected);
        }
    }

    proptest! {
        #[test]
        fn blanking_keeps_positions(text in "[/*\"'\\\\,\\]}\né ]{0,30}") {
            prop_assert_eq!(without_json_comments(&text).len(), text.len());
        }
    }
}
