//! Commands <-> frames.
//!
//! | offset | size | content |
//! |---|---|---|
//! | 0 | 4 | length of all that follows |
//! | 4 | 1 | type of the header: 0 JSON, 1 ROCKETMQ |
//! | 5 | 3 | length of the header |
//! | 8 | .. | header |
//! | .. | .. | body, up to the length |
//!
//! An incomplete frame is no error; a wrong one is, and its connection has to be closed, since nobody knows where
//! the next frame starts.

mod binary;
mod error;
mod json_header;

use bytes::{Buf, Bytes, BytesMut};
pub use error::FrameError;

use super::command::{Command, SerializeType};
use super::ext_fields::ExtFields;

const PREFIX: usize = 4;
const HEADER_LENGTH_MAX: usize = 0xff_ffff;
/// Characters that stay of the remark of a header that would be too long.
const REMARK_CUT: usize = 1000;

/// Takes one frame from the front of `buf`; `None` if it is not complete yet.
///
/// The body shares the memory of `buf`. Nothing is allocated for bytes that have not arrived.
pub fn decode(buf: &mut BytesMut, frame_bytes_max: usize) -> Result<Option<Command>, FrameError> {
    let Some(total) = total_length(buf, frame_bytes_max)? else { return Ok(None) };
    if buf.len() < total {
        return Ok(None);
    }
    decode_complete(buf.split_to(total).freeze()).map(Some)
}

/// Decodes exactly one frame, whose length [`total_length`] has returned. The body shares the memory of `frame`.
pub fn decode_complete(mut frame: Bytes) -> Result<Command, FrameError> {
    let length = frame.get_u32();
    let word = frame.try_get_u32().map_err(|_| FrameError::HeaderLength { header: 0, frame: length })?;
    let [kind, high, middle, low] = word.to_be_bytes();
    let header_length = u32::from_be_bytes([0, high, middle, low]);
    let wrong_length = || FrameError::HeaderLength { header: header_length, frame: length };
    let header_bytes = usize::try_from(header_length).map_err(|_| wrong_length())?;
    if header_bytes > frame.len() {
        return Err(wrong_length());
    }
    let header = frame.split_to(header_bytes);
    let mut command = match kind {
        0 => json_header::decode(&header)?,
        1 => binary::decode(&header)?,
        other => return Err(FrameError::HeaderType(other)),
    };
    command.body = frame.into();
    Ok(command)
}

/// Returns the length of the frame at the front of `buf`, its own length field included.
pub fn total_length(buf: &[u8], frame_bytes_max: usize) -> Result<Option<usize>, FrameError> {
    let Some(prefix) = buf.first_chunk::<PREFIX>() else { return Ok(None) };
    let length = u32::from_be_bytes(*prefix);
    // Java counts the length field itself when it compares with its limit.
    match usize::try_from(length).ok().and_then(|length| length.checked_add(PREFIX)) {
        Some(total) if total <= frame_bytes_max => Ok(Some(total)),
        _ => Err(FrameError::Length { length, max: frame_bytes_max }),
    }
}

impl Command {
    /// Appends the length, the header length and the header to `out`; the body's bytes have to follow.
    pub fn encode_head(&self, out: &mut Vec<u8>) {
        encode_head(self, out);
    }

    /// Returns the whole frame in one piece.
    pub fn to_bytes(&self) -> Bytes {
        let mut out = Vec::new();
        self.encode_head(&mut out);
        for slice in self.body.slices() {
            out.extend_from_slice(slice);
        }
        out.into()
    }
}

/// Appends everything before the body. A header that is too long for a frame goes without its fields, and with the
/// beginning of its remark.
fn encode_head(command: &Command, out: &mut Vec<u8>) {
    let start = out.len();
    out.extend_from_slice(&[0; 8]);
    let kind = match command.serialize_type {
        SerializeType::Json => {
            json_header::encode(command, out);
            0
        }
        SerializeType::Binary => {
            binary::encode(command, out);
            1
        }
    };
    let header = out.len() - start - 8;
    if header > HEADER_LENGTH_MAX {
        // Escapes can make a text six times as long as it came in. A request then lacks what it needs, and is told so.
        out.truncate(start);
        let remark = command.remark.as_ref().map(|remark| remark.chars().take(REMARK_CUT).collect());
        let ext_fields = ExtFields::new();
        return encode_head(&Command { remark, ext_fields, body: command.body.clone(), ..*command }, out);
    }
    let length = u32::try_from(4 + header + command.body.len()).expect("a frame is shorter than 4 GiB");
    let [_, high, middle, low] = u32::try_from(header).unwrap_or_default().to_be_bytes();
    out[start..start + 4].copy_from_slice(&length.to_be_bytes());
    out[start + 4..start + 8].copy_from_slice(&[kind, high, middle, low]);
}

#[cfg(test)]
mod tests;
