//! Reading messages: by queue offset and by time. Every returned record is verified (`integrity/`).

pub(crate) mod collector;
pub(crate) mod send_window;
mod time_search;

use bytes::Bytes;
use quorate_base::model::QueueOffset;

use crate::files::Files;
use crate::integrity::Verifier;

/// The most bytes of messages in one response, unless it has only one. Clients reject frames above 16 MiB.
pub const RESPONSE_BYTES_MAX: u64 = 8 << 20;

/// The parts that a read uses.
#[derive(Clone, Copy)]
pub(crate) struct Reader<'a> {
    pub(crate) files: &'a Files,
    pub(crate) verifier: &'a Verifier,
}

/// How much one read may return. At least one message is returned whatever its size.
#[derive(Debug, Clone, Copy)]
pub struct ReadLimits {
    /// Most messages.
    pub count_max: usize,
    /// Most bytes. A value above 8 MiB counts as 8 MiB.
    pub bytes_max: u64,
    /// Further limits for messages that are probably not in memory.
    pub cold_count_max: usize,
    /// Likewise, in bytes.
    pub cold_bytes_max: u64,
    /// Distance from the end of the log from which messages count as not in memory, in bytes.
    pub cold_distance: u64,
    /// Returns adjacent records as one slice, for callers that forward them without decoding.
    pub joined: bool,
}

impl ReadLimits {
    /// Returns limits that are the same wherever the messages are.
    pub const fn same(count_max: usize, bytes_max: u64) -> Self {
        Self {
            count_max,
            bytes_max,
            cold_count_max: count_max,
            cold_bytes_max: bytes_max,
            cold_distance: u64::MAX,
            joined: false,
        }
    }

    /// Returns the limits for messages that were read ahead, which are never cold.
    pub(crate) fn in_memory(self) -> Self {
        Self { cold_count_max: self.count_max, cold_bytes_max: self.bytes_max, ..self }
    }

    /// Returns how many entries of a queue are looked at together: more than may be returned, to see that there are more.
    pub(crate) fn entries(self) -> usize {
        self.count_max.max(1).saturating_mul(2)
    }
}

/// What a read found. Source: RocketMQ `GetMessageStatus`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadStatus {
    /// There are messages.
    Found,
    /// The filter matches none of the scanned messages; continue at `next`.
    NoMatchedMessage,
    /// The messages are being deleted; continue at `next`.
    MessageWasRemoving,
    /// The offset is behind the end by more than nothing.
    OffsetOverflowBadly,
    /// The offset is the end: there may be a message soon.
    OffsetOverflowOne,
    /// The offset is below min.
    OffsetTooSmall,
    /// The queue exists without a message.
    NoMessageInQueue,
    /// No message was ever stored in the queue.
    NoMatchedLogicQueue,
}

impl ReadStatus {
    /// Returns Java's name of the status, which pulls carry as remark.
    pub fn name(self) -> &'static str {
        match self {
            Self::Found => "FOUND",
            Self::NoMatchedMessage => "NO_MATCHED_MESSAGE",
            Self::MessageWasRemoving => "MESSAGE_WAS_REMOVING",
            Self::OffsetOverflowBadly => "OFFSET_OVERFLOW_BADLY",
            Self::OffsetOverflowOne => "OFFSET_OVERFLOW_ONE",
            Self::OffsetTooSmall => "OFFSET_TOO_SMALL",
            Self::NoMessageInQueue => "NO_MESSAGE_IN_QUEUE",
            Self::NoMatchedLogicQueue => "NO_MATCHED_LOGIC_QUEUE",
        }
    }
}

/// The result of a read.
#[derive(Debug, Clone)]
pub struct Read {
    /// What was found.
    pub status: ReadStatus,
    /// Where the next read should begin.
    pub next: QueueOffset,
    /// First offset of the queue.
    pub min: QueueOffset,
    /// End of the queue.
    pub max: QueueOffset,
    /// The records, as slices of the log: each by itself, unless [`ReadLimits::joined`].
    pub records: Vec<Bytes>,
    /// How many messages these are.
    pub count: usize,
    /// Bytes of all records.
    pub bytes: u64,
    /// True if the last message looked at is so far from the end that it is probably not in memory.
    pub cold: bool,
}

impl Read {
    /// Returns the result of a read that got no message.
    pub fn nothing(status: ReadStatus, next: QueueOffset, min: QueueOffset, max: QueueOffset) -> Self {
        Self { status, next, min, max, records: Vec::new(), count: 0, bytes: 0, cold: false }
    }

    fn count_record(&mut self, len: usize) {
        self.bytes += len as u64;
        self.count += 1;
        self.status = ReadStatus::Found;
    }
}

/// Which of several offsets a search by time shall return.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Boundary {
    /// The first offset stored at or after the time.
    Lower,
    /// The last offset stored at or before the time.
    Upper,
}

/// How a read accesses the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// Gives up where it might block on the disk. Cold records are in memory if they were read `ahead`.
    Inline { ahead: bool },
    /// Returns slices of the mapped log, and loads the records from this offset on before it touches them.
    Mapped { load_from: QueueOffset },
    /// Returns copies, which cannot change after they are verified.
    Copied,
}
