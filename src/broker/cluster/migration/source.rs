//! Requests about the source's log and queues.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join;
use quorate_base::env::lock;
use quorate_base::message::records;
use quorate_base::model::{QueueId, Topic};
use quorate_protocol::remoting::body::{
    HaRuntimeInfo, KvTable, QueryConsumeQueueResponseBody, TopicStartTable, TopicStatsTable,
};
use quorate_protocol::remoting::header::{
    OffsetResponseHeader, PullMessageRequestHeader, PullMessageResponseHeader,
};
use quorate_protocol::remoting::{Client, Command, Connection, RequestCode, ResponseCode};
use tokio::time::Instant;

use crate::cluster::slave::requests::{answer, ask_if_supported, ends_in, read, successful};
use crate::cluster::slave::value_of;

/// Every broker has this group.
const GROUP: &str = "TOOLS_CONSUMER";
const TIMEOUT: Duration = Duration::from_secs(10);
/// How long a record may be missing from its queue although the source reports no dispatch backlog.
const DISPATCH_DELAY: Duration = Duration::from_secs(2);
/// The same if the dispatch waits for a sync or a slave. A controller drops a slave after 15 s.
const CONFIRMED_DISPATCH_DELAY: Duration = Duration::from_secs(20);

type Result<T> = std::result::Result<T, String>;
pub(crate) type Queue = (Topic, QueueId);

/// One connection to the source. It is never reopened, because a source that has restarted may have another log.
#[derive(Debug)]
pub(crate) struct Source {
    pub(super) client: Client,
    pub(crate) address: String,
    connection: Connection,
    settings: String,
    /// The recent reports of the dispatched position, oldest first.
    dispatched: Mutex<VecDeque<(Instant, u64)>>,
    dispatch_delay: Duration,
}

/// The retained part of the source's log.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Extent {
    pub(crate) start: u64,
    pub(crate) end: u64,
    /// Acknowledged records follow `end` in a write buffer (`transientStorePoolEnable`).
    pub(crate) has_buffered: bool,
}

#[derive(Debug)]
pub(crate) struct Pulled {
    /// With their positions.
    pub(crate) records: Vec<(u64, Bytes)>,
    pub(crate) next: u64,
    pub(crate) has_more: bool,
}

impl Source {
    pub(crate) async fn connect(client: &Client, address: &str) -> Result<Self> {
        let connection = client.connect(address, TIMEOUT).await.map_err(|error| error.to_string())?;
        let settings = answer(client, address, RequestCode::GetBrokerConfig).await?.body.to_bytes();
        let mut source = Self {
            client: client.clone(),
            address: address.to_owned(),
            connection,
            settings: String::from_utf8_lossy(&settings).into_owned(),
            dispatched: Mutex::default(),
            dispatch_delay: DISPATCH_DELAY,
        };
        let syncs = value_of(&source.settings, "flushDiskType") == Some("SYNC_FLUSH");
        if source.is_quorate() {
            source.dispatch_delay = Duration::ZERO;
        } else if syncs || source.has("enableControllerMode") {
            source.dispatch_delay = CONFIRMED_DISPATCH_DELAY;
        }
        Ok(source)
    }

    /// Returns whether a boolean setting is on.
    pub(crate) fn has(&self, key: &str) -> bool {
        value_of(&self.settings, key) == Some("true")
    }

    /// Returns a setting that is a positive number.
    pub(crate) fn size(&self, key: &str) -> Result<u64> {
        let size = value_of(&self.settings, key).and_then(|text| text.parse::<u64>().ok());
        size.filter(|size| *size > 0).ok_or_else(|| format!("{} did not report {key}", self.address))
    }

    pub(crate) fn is_quorate(&self) -> bool {
        value_of(&self.settings, "proposalQueueBytes").is_some()
    }

    async fn call(&self, request: Command) -> Result<Command> {
        self.connection.request_or_close(request, TIMEOUT).await.map_err(|error| error.to_string())
    }

    pub(crate) async fn extent(&self) -> Result<Extent> {
        let code = RequestCode::GetBrokerRuntimeInfo;
        let response = successful(&self.address, code, self.call(Command::request(code)).await?)?;
        let info: KvTable = read(&self.address, code, &response)?;
        let (start, end) = ends_in(&self.address, &info)?;
        let behind = info.table.get("dispatchBehindBytes").and_then(|text| text.parse().ok()).unwrap_or(0);
        let mut reports = lock(&self.dispatched);
        reports.push_back((Instant::now(), end.0.saturating_sub(behind)));
        while reports.get(1).is_some_and(|(at, _)| at.elapsed() >= self.dispatch_delay) {
            reports.pop_front();
        }
        let has_buffered = self.has("transientStorePoolEnable")
            && info.table.get("remainHowManyDataToCommit").is_some_and(|text| text != "0 B");
        Ok(Extent { start: start.0, end: end.0, has_buffered })
    }

    /// Returns the end of the log, if a request cheaper than that of [`Self::extent`] reports it. For the latter, Apache
    /// RocketMQ 5 scans its whole timer wheel.
    pub(crate) async fn replicated_end(&self) -> Result<Option<u64>> {
        if !self.has("timerWheelEnable") || self.has("enableDLegerCommitLog") {
            return Ok(None);
        }
        let response = self.call(Command::request(RequestCode::GetBrokerHaStatus)).await?;
        let status = response.json::<HaRuntimeInfo>().ok().filter(|status| status.master);
        Ok(status.and_then(|status| u64::try_from(status.master_commit_log_max_offset).ok()))
    }

    /// Returns a position below which every record has reached its queue. [`Self::extent`] advances it.
    pub(crate) fn dispatched(&self) -> u64 {
        let oldest = lock(&self.dispatched).front().copied();
        oldest.filter(|(at, _)| at.elapsed() >= self.dispatch_delay).map_or(0, |(_, position)| position)
    }

    /// Returns what the source takes for the record at a position. Apache RocketMQ returns as many bytes as the first four say.
    pub(crate) async fn view(&self, position: u64) -> Result<Option<Bytes>> {
        let at = |code| Command::request(code).with_field("offset", position.to_string());
        let mut code = RequestCode::ViewMessageById;
        let mut response = self.call(at(code)).await?;
        // The exception is for a negative length.
        if fails_with(&response, &["can not find message", "IllegalArgumentException"]) {
            if !self.is_quorate() {
                return Ok(None);
            }
            // Quorate hides fillers and purged messages.
            code = RequestCode::ReadCommitLog;
            response = self.call(at(code)).await?;
            if response.response_code() == Some(ResponseCode::RequestCodeNotSupported) {
                return Ok(None);
            }
        }
        Ok(Some(successful(&self.address, code, response)?.body.to_bytes()).filter(|bytes| !bytes.is_empty()))
    }

    /// Returns `None` if the source rejects the pull.
    pub(crate) async fn pull(
        &self,
        (topic, queue_id): &Queue,
        offset: u64,
        count: usize,
    ) -> Result<Option<Pulled>> {
        let count = i32::try_from(count).unwrap_or(i32::MAX);
        let header = PullMessageRequestHeader::at(
            GROUP,
            topic,
            queue_id.0.cast_signed(),
            offset.cast_signed(),
            count,
            "*",
        );
        let response =
            self.call(Command::request(RequestCode::PullMessage).with_header(&header).physical()).await?;
        let Ok(header) = response.header::<PullMessageResponseHeader>() else { return Ok(None) };
        let records = match response.response_code() {
            Some(ResponseCode::Success) => split(&response.body.to_bytes()),
            Some(
                ResponseCode::PullNotFound
                | ResponseCode::PullRetryImmediately
                | ResponseCode::PullOffsetMoved,
            ) => Vec::new(),
            _ => return Ok(None),
        };
        let has_more = header.next_begin_offset < header.max_offset;
        Ok(Some(Pulled { records, next: header.next_begin_offset.cast_unsigned(), has_more }))
    }

    /// Returns the starts of purged topics.
    pub(crate) async fn topic_starts(&self) -> Result<Option<TopicStartTable>> {
        if !self.is_quorate() {
            return Ok(None);
        }
        ask_if_supported(&self.client, &self.address, RequestCode::GetTopicStarts).await
    }

    /// Returns the offsets of the queues of a listed topic.
    pub(crate) async fn queues_of(&self, topic: &Topic) -> Result<Vec<(Queue, Range<u64>)>> {
        let code = RequestCode::GetTopicStatsInfo;
        let response = self.call(Command::request(code).with_field("topic", topic.as_str())).await?;
        if response.response_code() == Some(ResponseCode::TopicNotExist) {
            return Ok(Vec::new());
        }
        let stats: TopicStatsTable = read(&self.address, code, &successful(&self.address, code, response)?)?;
        let queues = stats.offset_table.into_iter().filter_map(|(queue, offsets)| {
            let [min, max] =
                [offsets.min_offset, offsets.max_offset].map(|offset| u64::try_from(offset).unwrap_or(0));
            Some(((topic.clone(), QueueId(u32::try_from(queue.queue_id).ok()?)), min.min(max)..max))
        });
        Ok(queues.collect())
    }

    /// Returns the offsets of a queue, whether or not its topic is listed.
    pub(crate) async fn bounds(&self, queue: &Queue) -> Result<Range<u64>> {
        let (min, max) =
            (self.offset(RequestCode::GetMinOffset, queue), self.offset(RequestCode::GetMaxOffset, queue));
        let (min, max) = try_join(min, max).await?;
        Ok(min.min(max)..max)
    }

    async fn offset(&self, code: RequestCode, queue: &Queue) -> Result<u64> {
        let response = successful(&self.address, code, self.call(about(code, queue)).await?)?;
        let header: OffsetResponseHeader = response
            .header()
            .map_err(|error| format!("invalid {} response from {}: {error}", code.name(), self.address))?;
        Ok(u64::try_from(header.offset).unwrap_or(0))
    }

    /// Returns the position of the message at a queue offset, if the queue has it.
    pub(crate) async fn position_of(&self, queue: &Queue, offset: u64) -> Result<Option<u64>> {
        let code = RequestCode::QueryConsumeQueue;
        let request = about(code, queue).with_field("index", offset.to_string()).with_field("count", "1");
        let response = self.call(request).await?;
        if fails_with(&response, &["is not exist"]) {
            return Ok(None);
        }
        let response = successful(&self.address, code, response)?;
        if response.body.is_empty() {
            return Ok(None);
        }
        let body: QueryConsumeQueueResponseBody = read(&self.address, code, &response)?;
        Ok(body.queue_data.first().and_then(|entry| u64::try_from(entry.physic_offset).ok()))
    }
}

fn about(code: RequestCode, (topic, queue_id): &Queue) -> Command {
    Command::request(code)
        .with_field("topic", topic.as_str())
        .with_field("queueId", queue_id.to_string())
        .physical()
}

/// Apache RocketMQ has one response code for these results and for real failures.
fn fails_with(response: &Command, remarks: &[&str]) -> bool {
    response.response_code() == Some(ResponseCode::SystemError)
        && response.remark.as_deref().is_some_and(|remark| remarks.iter().any(|text| remark.contains(text)))
}

/// Returns the intact records at the start of `bytes`, with their positions.
pub(crate) fn split(bytes: &Bytes) -> Vec<(u64, Bytes)> {
    let mut rest = bytes.clone();
    let intact = records(bytes).map_while(|record| record.ok().filter(|record| record.check_body().is_ok()));
    intact.map(|record| (record.physical_offset.0, rest.split_to(record.total_size))).collect()
}
