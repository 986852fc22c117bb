//! How commands print a stored message.

use std::path::PathBuf;
use std::sync::LazyLock;

use anyhow::Result;
use quorate_base::env::Disk;
use quorate_base::message::key;

use super::charset::Charset;
use super::java::java_map;
use super::time::timestamp;
use crate::ops::record::Stored;
use crate::program::Output;

impl Stored {
    /// Returns the body as text. JSON output gets the same text, unless the character set is UTF-8.
    pub(super) fn decode_body(&mut self, charset: Charset) -> String {
        let text = charset.decode(&self.bytes).into_owned();
        if charset != Charset::UTF_8 {
            self.body = Some(text.clone());
        }
        text
    }

    /// Prints one line for each field, as `queryMsgById` does. The body goes to a file whose path is printed.
    pub(super) fn print(&self, out: &mut Output<'_>, with_offset_id: bool) -> Result<()> {
        let null = |value: Option<&str>| format!("[{}]", value.unwrap_or("null"));
        let mut rows = Vec::new();
        if with_offset_id {
            rows.push(("OffsetID:", self.offset_msg_id.clone()));
        }
        rows.extend([
            ("Topic:", self.topic.clone()),
            ("Tags:", null(self.property(key::TAGS))),
            ("Keys:", null(self.property(key::KEYS))),
            ("Queue ID:", self.queue_id.to_string()),
            ("Queue Offset:", self.queue_offset.to_string()),
            ("CommitLog Offset:", self.commit_log_offset.to_string()),
            ("Reconsume Times:", self.reconsume_times.to_string()),
            ("Born Timestamp:", timestamp(self.born_timestamp)),
            ("Store Timestamp:", timestamp(self.store_timestamp)),
            ("Born Host:", self.born_host.clone()),
            ("Store Host:", self.store_host.clone()),
            ("System Flag:", self.sys_flag.to_string()),
            ("Properties:", java_map(&self.properties)),
        ]);
        for (name, value) in rows {
            out.line(format_args!("{name:<20} {value}"))?;
        }
        Ok(())
    }

    /// Writes the body to `<temporary folder>/rocketmq/msgbodys/<id>` and returns the path.
    pub(super) fn save_body(&self) -> Result<PathBuf> {
        let disk = Disk::real();
        let folder = std::env::temp_dir().join("rocketmq/msgbodys");
        disk.make_folder(&folder)?;
        // Ids come from the network: nothing but letters and digits may name a file.
        let name: String = self.msg_id.chars().filter(char::is_ascii_alphanumeric).take(128).collect();
        let path = folder.join(name);
        // Other users can write to the directory, and may have put a file or a link there.
        disk.remove(&path)?;
        disk.create_new(&path)?.write_all_at(&self.bytes, 0)?;
        Ok(path)
    }

    /// Writes a message as Java's `MessageExt.toString`.
    pub(super) fn describe(&self, broker: &str) -> String {
        // Java's bytes are signed.
        static NUMBERS: LazyLock<[String; 256]> =
            LazyLock::new(|| std::array::from_fn(|byte| format!(", {}", byte as i8)));
        let numbers = &*NUMBERS;
        let bytes = String::from_iter(self.bytes.iter().map(|byte| numbers[usize::from(*byte)].as_str()));
        format!(
            "MessageExt [brokerName={broker}, queueId={}, storeSize={}, queueOffset={}, sysFlag={}, \
             bornTimestamp={}, bornHost=/{}, storeTimestamp={}, storeHost=/{}, msgId={}, commitLogOffset={}, \
             bodyCRC={}, reconsumeTimes={}, preparedTransactionOffset={}, toString()=Message{{topic='{}', \
             flag={}, properties={}, body=[{}], transactionId='null'}}]",
            self.queue_id,
            self.store_size,
            self.queue_offset,
            self.sys_flag,
            self.born_timestamp,
            self.born_host,
            self.store_timestamp,
            self.store_host,
            self.offset_msg_id,
            self.commit_log_offset,
            self.body_crc,
            self.reconsume_times,
            self.prepared_transaction_offset,
            self.topic,
            self.flag,
            java_map(&self.properties),
            bytes.trim_start_matches([',', ' '])
        )
    }
}
