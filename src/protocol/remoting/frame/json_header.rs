//! The JSON header. Parsed straight into a [`Command`], since this runs once per message.

use std::borrow::Cow;

use super::FrameError;
use crate::remoting::body::Body;
use crate::remoting::command::{Command, Language, SerializeType};
use crate::remoting::ext_fields::ExtFields;
use crate::remoting::json::{self, Scanner, push_string};

/// The fields of a header up to this size refer to one copy of it, which is cheaper than a copy of each key and value.
const COPIED_BYTES_MAX: usize = 2 << 10;

/// Reads a header; the body stays empty.
pub(super) fn decode(bytes: &[u8]) -> Result<Command, FrameError> {
    // Java replaces what is not UTF-8, so no frame is refused for it.
    let text = json::to_text(bytes);
    let scanner = &mut Scanner::new(&text);
    let mut command = Command {
        code: 0,
        language: Language::Other,
        version: 0,
        opaque: 0,
        flag: 0,
        remark: None,
        ext_fields: ExtFields::new(),
        body: Body::Empty,
        serialize_type: SerializeType::Json,
    };
    scanner.expect(b'{', "an object")?;
    while let Some(key) = next_key(scanner)? {
        match &*key {
            "code" => command.code = number(scanner, "code")?,
            "version" => command.version = number(scanner, "version")?,
            "opaque" => command.opaque = number(scanner, "opaque")?,
            "flag" => command.flag = number(scanner, "flag")?,
            "language" => {
                command.language =
                    scanner.text_value()?.map_or(Language::Other, |name| Language::from_name(&name));
            }
            "remark" => command.remark = scanner.text_value()?.map(Into::into),
            "extFields" => command.ext_fields = ext_fields(scanner, &text)?,
            _ => {
                scanner.skip_value(0)?;
            }
        }
    }
    Ok(command)
}

/// Takes the next key of an object and its colon, or the end of the object.
#[inline]
fn next_key<'a>(scanner: &mut Scanner<'a>) -> Result<Option<Cow<'a, str>>, FrameError> {
    scanner.skip_commas();
    if scanner.take(b'}') {
        return Ok(None);
    }
    let key = if scanner.is_string() { scanner.string()? } else { scanner.word()?.into() };
    scanner.expect(b':', "a colon")?;
    Ok(Some(key))
}

fn number(scanner: &mut Scanner<'_>, name: &'static str) -> Result<i32, FrameError> {
    match scanner.text_value()? {
        Some(digits) => digits.trim().parse().map_err(|_| FrameError::Number(name)),
        None => Ok(0),
    }
}

fn ext_fields(scanner: &mut Scanner<'_>, header: &str) -> Result<ExtFields, FrameError> {
    if !scanner.take(b'{') {
        // `null`, as any value that is not an object.
        scanner.skip_value(0)?;
        return Ok(ExtFields::new());
    }
    let is_copied = header.len() <= COPIED_BYTES_MAX;
    let mut fields = if is_copied { ExtFields::within(header, 16) } else { ExtFields::new() };
    loop {
        while is_copied && let Some((key, value)) = scanner.plain_member() {
            fields.push_within(key, value);
        }
        let Some(key) = next_key(scanner)? else { return Ok(fields) };
        if scanner.is_string() {
            fields.push_with(&key, |text| scanner.append_string(text))?;
        } else if let Some(value) = scanner.text_value()? {
            fields.push(&key, &value);
        }
    }
}

/// Appends the header. Members are in the order in which Java writes them.
pub(super) fn encode(command: &Command, out: &mut Vec<u8>) {
    // The names, the numbers, and the quotes, colons and commas of the fields.
    let fields = &command.ext_fields;
    out.reserve(
        160 + fields.text_bytes() + 6 * fields.len() + command.remark.as_ref().map_or(0, String::len),
    );
    out.extend_from_slice(b"{\"code\":");
    push_number(out, command.code);
    // Java clients use the fields of some responses without asking whether there are any.
    if !fields.is_empty() || command.is_response() {
        out.extend_from_slice(b",\"extFields\":{");
        for (at, (key, value)) in fields.iter().enumerate() {
            if at > 0 {
                out.push(b',');
            }
            push_string(out, key, false);
            out.push(b':');
            push_string(out, value, false);
        }
        out.push(b'}');
    }
    out.extend_from_slice(b",\"flag\":");
    push_number(out, command.flag);
    out.extend_from_slice(b",\"language\":\"");
    out.extend_from_slice(command.language.name().as_bytes());
    out.extend_from_slice(b"\",\"opaque\":");
    push_number(out, command.opaque);
    if let Some(remark) = &command.remark {
        out.extend_from_slice(b",\"remark\":");
        push_string(out, remark, false);
    }
    out.extend_from_slice(b",\"serializeTypeCurrentRPC\":\"JSON\",\"version\":");
    push_number(out, command.version);
    out.push(b'}');
}

fn push_number(out: &mut Vec<u8>, number: i32) {
    if number < 0 {
        out.push(b'-');
    }
    let (start, mut rest) = (out.len(), number.unsigned_abs());
    loop {
        out.push(b'0' + (rest % 10) as u8);
        rest /= 10;
        if rest == 0 {
            return out[start..].reverse();
        }
    }
}
