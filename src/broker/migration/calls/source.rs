//! Requests about the source's log and queues.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{try_join, try_join_all};
use quorate_base::env::lock;
use quorate_base::message::{Record, records};
use quorate_base::model::{QueueId, Topic};
use quorate_client::{Peer, Request, request, response};
use quorate_config::source::{Release, Reported};
use quorate_protocol::remoting::body::{QueryConsumeQueueResponseBody, TopicStartTable};
use quorate_protocol::remoting::header::{
    GetMaxOffsetRequestHeader, GetMinOffsetRequestHeader, GetTopicStatsInfoRequestHeader,
    OffsetResponseHeader, PullMessageRequestHeader, QueryConsumeQueueRequestHeader, ViewMessageRequestHeader,
};
use quorate_protocol::remoting::{Client, Connection, ResponseCode};
use tokio::time::Instant;

use crate::slave::{ends_in, master_at};

/// Every broker has this group.
const GROUP: &str = "TOOLS_CONSUMER";
/// How much of a queue is requested by position at a time.
const VIEWS_MAX: usize = 128;
const VIEWED_BYTES: i64 = 256 << 10;
/// In the remark about a queue or an entry.
const ABSENT: &str = "is not exist";
const TIMEOUT: Duration = Duration::from_secs(10);
const DISPATCH_POLL: Duration = Duration::from_millis(20);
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
    settings: Reported,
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

/// An entry of a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Entry {
    Absent,
    /// The position of its record.
    At(u64),
    /// It exists, but the source reveals its position only to a pull, which the topic does not permit.
    Unknown,
}

#[derive(Debug)]
pub(crate) struct Served {
    pub(crate) offset: u64,
    pub(crate) position: u64,
    pub(crate) record: Bytes,
}

impl Source {
    pub(crate) async fn connect(client: &Client, address: &str) -> Result<Self> {
        let connection = client.connect(address, TIMEOUT).await.map_err(|error| error.to_string())?;
        let response = master_at(client, address).call(request::get_broker_config()).await?;
        let settings = Reported::new(&response.value()?.text, response.frame.version);
        let mut source = Self {
            client: client.clone(),
            address: address.to_owned(),
            connection,
            settings,
            dispatched: Mutex::default(),
            dispatch_delay: DISPATCH_DELAY,
        };
        let syncs = source.settings.get("flushDiskType") == "SYNC_FLUSH";
        if source.is_quorate() {
            source.dispatch_delay = Duration::ZERO;
        } else if syncs || source.has("enableControllerMode") {
            source.dispatch_delay = CONFIRMED_DISPATCH_DELAY;
        }
        Ok(source)
    }

    /// Returns whether a boolean setting is on.
    pub(crate) fn has(&self, key: &str) -> bool {
        self.settings.is_on(key)
    }

    /// Returns a setting that is a positive number.
    pub(crate) fn size(&self, key: &str) -> Result<u64> {
        let size = self.settings.get(key).parse::<u64>().ok();
        size.filter(|size| *size > 0).ok_or_else(|| format!("{} did not report {key}", self.address))
    }

    pub(crate) fn is_quorate(&self) -> bool {
        self.settings.release.is_none()
    }

    pub(crate) fn is_before(&self, release: Release) -> bool {
        self.settings.is_before(release)
    }

    /// Returns whether the source can serve messages that have left its log.
    pub(crate) fn has_tier(&self) -> bool {
        !self.is_quorate() && !self.settings.get(quorate_config::PLUG_IN_KEY).is_empty()
    }

    fn peer(&self) -> Peer<'_> {
        Peer::over(&self.connection, &self.address, TIMEOUT)
    }

    pub(crate) async fn extent(&self) -> Result<Extent> {
        let info = ask(self.peer(), request::get_broker_runtime_info()).await?;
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
        let response = self.peer().call(request::get_broker_ha_status()).await?;
        let status = response.value().ok().filter(|status| status.master);
        Ok(status.and_then(|status| u64::try_from(status.master_commit_log_max_offset).ok()))
    }

    /// Returns a position below which every record has reached its queue. [`Self::extent`] advances it.
    pub(crate) fn dispatched(&self) -> u64 {
        let oldest = lock(&self.dispatched).front().copied();
        oldest.filter(|(at, _)| at.elapsed() >= self.dispatch_delay).map_or(0, |(_, position)| position)
    }

    /// Waits briefly, and advances [`Self::dispatched`].
    pub(crate) async fn poll_dispatch(&self) -> Result<()> {
        tokio::time::sleep(DISPATCH_POLL).await;
        self.extent().await.map(drop)
    }

    /// Returns what the source takes for the record at a position. Apache RocketMQ returns as many bytes as the first four say.
    pub(crate) async fn view(&self, position: u64) -> Result<Option<Bytes>> {
        let header = ViewMessageRequestHeader { topic: None, offset: position.cast_signed() };
        let bytes = match self.peer().ask(request::view_message_by_id(&header)).await {
            // The exception is for a negative length.
            Err(error) if fails_with(&error, &["can not find message", "IllegalArgumentException"]) => {
                if !self.is_quorate() {
                    return Ok(None);
                }
                // Quorate hides fillers and purged messages.
                self.peer().ask_if_supported(request::read_commit_log(&header)).await?
            }
            viewed => Some(viewed?),
        };
        Ok(bytes.filter(|bytes| !bytes.is_empty()))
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
        let response = self.peer().call(request::pull_message(&header).physical()).await?;
        let Ok(response::Pulled { code, header, records }) = response.value() else { return Ok(None) };
        let records = if code == ResponseCode::Success { split(&records) } else { Vec::new() };
        let has_more = header.next_begin_offset < header.max_offset;
        Ok(Some(Pulled { records, next: header.next_begin_offset.cast_unsigned(), has_more }))
    }

    /// Like [`Self::pull`], but also reads a queue that permits no pull, as that of Apache RocketMQ's timers. That takes a request
    /// for each record.
    pub(crate) async fn read(&self, queue: &Queue, offset: u64, count: usize) -> Result<Option<Pulled>> {
        let pulled = self.pull(queue, offset, count).await?;
        if pulled.is_some() || self.is_quorate() {
            return Ok(pulled);
        }
        let listed = self.peer().call(list_entries(queue, offset, count.min(VIEWS_MAX))).await?;
        let Ok(Some(listed)) = listed.value() else { return Ok(None) };
        let (mut views, mut next, mut bytes) = (Vec::new(), offset, 0);
        for entry in &listed.queue_data {
            // Position 0 is that of a blank entry, too.
            views.extend((entry.physic_offset > 0).then(|| self.view(entry.physic_offset.cast_unsigned())));
            (next, bytes) = (next + 1, bytes + i64::from(entry.physic_size));
            if bytes >= VIEWED_BYTES {
                break;
            }
        }
        let records = try_join_all(views).await?.into_iter().flatten();
        let has_more = next.cast_signed() < listed.max_queue_index;
        let records = records.filter_map(|bytes| split(&bytes).into_iter().next()).collect();
        Ok((listed.max_queue_index > 0).then_some(Pulled { records, next, has_more }))
    }

    /// Returns the first message that a consumer gets from `range`. `None` also means that the source rejects the pull.
    pub(crate) async fn first_in(&self, queue: &Queue, mut range: Range<u64>) -> Result<Option<Served>> {
        while !range.is_empty()
            && let Some(Pulled { records, next, .. }) = self.pull(queue, range.start, 1).await?
        {
            let offset = next.saturating_sub(records.len() as u64);
            if let Some((position, record)) = records.into_iter().next() {
                return Ok((offset < range.end).then_some(Served { offset, position, record }));
            }
            if next <= range.start {
                break;
            }
            range.start = next;
        }
        Ok(None)
    }

    /// Returns the starts of purged topics.
    pub(crate) async fn topic_starts(&self) -> Result<Option<TopicStartTable>> {
        if !self.is_quorate() {
            return Ok(None);
        }
        Ok(master_at(&self.client, &self.address).ask_if_supported(request::get_topic_starts()).await?)
    }

    /// Returns the offsets of the queues of a listed topic.
    pub(crate) async fn queues_of(&self, topic: &Topic) -> Result<Vec<(Queue, Range<u64>)>> {
        let request = request::get_topic_stats_info(&GetTopicStatsInfoRequestHeader { topic: topic.clone() });
        let stats = match self.peer().ask(request).await {
            Err(error) if error.is(ResponseCode::TopicNotExist) => return Ok(Vec::new()),
            stats => stats?,
        };
        let queues = stats.offset_table.into_iter().filter_map(|(queue, offsets)| {
            let [min, max] =
                [offsets.min_offset, offsets.max_offset].map(|offset| u64::try_from(offset).unwrap_or(0));
            Some(((topic.clone(), QueueId(u32::try_from(queue.queue_id).ok()?)), min.min(max)..max))
        });
        Ok(queues.collect())
    }

    /// Returns the offsets of a queue, whether or not its topic is listed.
    pub(crate) async fn bounds(&self, (topic, queue_id): &Queue) -> Result<Range<u64>> {
        let queue_id = queue_id.0.cast_signed();
        let min = request::get_min_offset(&GetMinOffsetRequestHeader { topic: topic.clone(), queue_id });
        let max = request::get_max_offset(&GetMaxOffsetRequestHeader {
            topic: topic.clone(),
            queue_id,
            committed: None,
        });
        let (min, max) = try_join(self.offset(min), self.offset(max)).await?;
        Ok(min.min(max)..max)
    }

    /// Returns when the first message of a queue was stored, or -1 if the source does not have it.
    pub(crate) async fn first_store_time(&self, (topic, queue_id): &Queue) -> Result<i64> {
        let header = GetMinOffsetRequestHeader { topic: topic.clone(), queue_id: queue_id.0.cast_signed() };
        Ok(ask(self.peer(), request::get_earliest_msg_storetime(&header)).await?.timestamp)
    }

    async fn offset(&self, request: Request<OffsetResponseHeader>) -> Result<u64> {
        Ok(u64::try_from(ask(self.peer(), request.physical()).await?.offset).unwrap_or(0))
    }

    /// Returns where a queue has its message at an offset.
    pub(crate) async fn entry(&self, queue: &Queue, offset: u64) -> Result<Entry> {
        let (topic, queue_id) = queue;
        let response = self.peer().call(list_entries(queue, offset, 1)).await?;
        let body = match response.value() {
            Err(error) if fails_with(&error, &[ABSENT]) => None,
            body => body?,
        };
        let Some(body) = body else { return Ok(Entry::Absent) };
        if let Some(entry) = body.queue_data.first() {
            return Ok(u64::try_from(entry.physic_offset).map_or(Entry::Absent, Entry::At));
        }
        let is_absent = response.frame.remark.as_deref().is_some_and(|remark| remark.contains(ABSENT));
        if is_absent || body.max_queue_index > 0 || self.is_quorate() {
            return Ok(Entry::Absent);
        }
        // Early releases of RocketMQ 4 encode that response before they fill it.
        let Some(Pulled { records, next, .. }) = self.pull(queue, offset, 1).await? else {
            return Ok(Entry::Unknown);
        };
        let is_own = |bytes: &Bytes| {
            Record::decode(bytes)
                .is_ok_and(|record| record.topic == topic.as_str() && record.queue_id == queue_id.0)
        };
        let pulled = records.first().filter(|(_, bytes)| next == offset + 1 && is_own(bytes));
        // Otherwise its segment has expired.
        Ok(Entry::At(pulled.map_or(0, |(position, _)| *position)))
    }
}

fn list_entries(
    (topic, queue_id): &Queue,
    offset: u64,
    count: usize,
) -> Request<Option<QueryConsumeQueueResponseBody>> {
    let header = QueryConsumeQueueRequestHeader {
        topic: topic.clone(),
        queue_id: queue_id.0.cast_signed(),
        index: offset.cast_signed(),
        count: i32::try_from(count).unwrap_or(i32::MAX),
        consumer_group: None,
    };
    request::query_consume_queue(&header).physical()
}

/// Like [`Peer::ask`], but also a timeout names the request.
pub(super) async fn ask<R>(peer: Peer<'_>, request: Request<R>) -> Result<R> {
    let code = request.code();
    peer.ask(request).await.map_err(|error| match error {
        quorate_client::Error::UnknownOutcome(_) => format!("{}: {error}", code.name()),
        _ => error.to_string(),
    })
}

/// Apache RocketMQ has one response code for these results and for real failures.
fn fails_with(error: &quorate_client::Error, remarks: &[&str]) -> bool {
    let rejection = error.rejection().filter(|rejection| rejection.is(ResponseCode::SystemError));
    rejection.is_some_and(|rejection| remarks.iter().any(|text| rejection.remark.contains(text)))
}

/// Returns the intact records at the start of `bytes`, with their positions.
pub(crate) fn split(bytes: &Bytes) -> Vec<(u64, Bytes)> {
    let mut rest = bytes.clone();
    let intact = records(bytes).map_while(|record| record.ok().filter(|record| record.check_body().is_ok()));
    intact.map(|record| (record.physical_offset.0, rest.split_to(record.total_size))).collect()
}
