//! What a slave does beside copying its master's log: it finds the master, and follows its tables.
//!
//! Source: RocketMQ `SlaveSynchronize`, `BrokerController.handleRegisterBrokerResult`. Name servers say who the master is in their answers
//! to registrations. Tables are asked for every 10 s, as RocketMQ 4 does (5: every minute), and at once when the master is found: topics
//! (21), groups (201), consumer offsets (43), delay levels (45), request modes (402), timers (60). Also as soon as the log has messages of
//! a new topic: without its settings nobody could read them here if the master died.
//!
//! Tables are followed only while the log is found to be the master's: one that lost its disk has none, and this may be the better copy.
//! How far messages are consumed or delivered is taken over when the log has come as far: if the master died before, what is only there
//! would count as done here. Offsets that the master does not have stay, as with RocketMQ: it may have lost that file.
//!
//! Consumers may commit offsets here while the master is away: `consumed.rs`.

pub(crate) mod offsets;

mod absent;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::Instant;

use self::offsets::Consumed;
use crate::broker::cluster::timer_checkpoint;
use crate::broker::context::Context;
use crate::broker::context::ha::Ha;
use crate::metadata::{MetadataCommand, TimerClaim, is_readable, offset_table};
use crate::model::{DataVersion, Group, PhysicalOffset, QueueOffset, Topic};
use crate::remoting::body::{
    ConsumerOffsetSerializeWrapper, DelayOffsetSerializeWrapper, HaRuntimeInfo, KvTable,
    SetMessageRequestModeRequestBody, SubscriptionGroupWrapper, TopicConfigSerializeWrapper,
};
use crate::remoting::{Client, Command, RequestCode, ResponseCode, json};
use crate::replication::MasterLog;

/// Time between two looks at the master's tables.
const SYNC_INTERVAL: Duration = Duration::from_secs(10);
/// How soon the first message of a new topic is noticed.
const NEW_TOPIC_INTERVAL: Duration = Duration::from_millis(100);
/// How soon a master that did not answer is asked again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// A master that starts at the same time, or restarts, is back by then.
const FAILURES_IN_SILENCE: u32 = 5;
/// After so many failures name servers are asked for the master less often.
const FAILURES_TO_ASK: u32 = 5;
/// How long an answer may take; tables may be large.
pub(crate) const ANSWER_WITHIN: Duration = Duration::from_secs(10);
/// How long all parts of a table may take, one that changes meanwhile included.
const PARTS_WITHIN: Duration = Duration::from_secs(60);
/// Most entries of one part, as Java's `maxPageSize`.
const PART_MAX: usize = 2000;

/// Where the master is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Master {
    /// For clients, `host:port`.
    pub(crate) address: String,
    /// For slaves, `host:port`.
    pub(crate) ha_address: String,
}

/// Returns what finds the master's log, at `haMasterAddress` if that is set. To be called on a thread that may wait.
pub(crate) fn find(
    context: Arc<Context>,
    master: watch::Receiver<Option<Master>>,
    client: Client,
) -> impl Fn() -> Result<MasterLog, String> + Send + 'static {
    let runtime = Handle::current();
    move || {
        let Some(Master { address, ha_address }) = master.borrow().clone() else {
            return Err(no_master(&context));
        };
        runtime.block_on(async {
            let knows_who_compares = check_leads(&client, &address).await?;
            let (min, end) = ends_of_log(&client, &address).await?;
            let promised = check_settings(&client, &address, context.store().config().segment_bytes).await?;
            Ok(MasterLog {
                address: copied_from(&context, ha_address),
                min,
                end,
                knows_who_compares,
                promised,
            })
        })
    }
}

fn no_master(context: &Context) -> String {
    let config = context.config();
    format!(
        "no master with this slave's brokerName={} and brokerClusterName={} is registered with a name server",
        config.broker_name, config.broker_cluster_name
    )
}

/// Refuses a master that does not lead: a replica of a group that has just started shows less than was committed, and its slaves would give up
/// the rest. Returns whether it wants to know who compares.
async fn check_leads(client: &Client, address: &str) -> Result<bool, String> {
    let answer = client.call(address, Command::request(RequestCode::GetBrokerHaStatus), ANSWER_WITHIN).await;
    let answer = answer.map_err(|error| error.to_string())?;
    if answer.code != ResponseCode::Success.number() {
        // RocketMQ 4 does not know the question.
        return Ok(false);
    }
    let status: HaRuntimeInfo = read(address, RequestCode::GetBrokerHaStatus, &answer)?;
    if status.master {
        Ok(status.knows_who_compares)
    } else {
        Err(format!("{address} is not a master or Raft leader"))
    }
}

/// Refuses a master whose log has files of another size: that would show at the end of the first one only. Returns whether it acknowledges what
/// slaves have: if they have more than it, its disk has lost that.
async fn check_settings(client: &Client, address: &str, segment_bytes: u64) -> Result<bool, String> {
    let answer = client.call(address, Command::request(RequestCode::GetBrokerConfig), ANSWER_WITHIN).await;
    is_promise(address, answer.map_err(|error| error.to_string())?, segment_bytes)
}

fn is_promise(address: &str, answer: Command, segment_bytes: u64) -> Result<bool, String> {
    if answer.code == ResponseCode::RequestCodeNotSupported.number() {
        return Ok(false);
    }
    // One that is busy may have promised. Who may not ask has not got here: the ends of the log take the same right.
    let settings = successful(address, RequestCode::GetBrokerConfig, answer)?.body.to_bytes();
    let settings = String::from_utf8_lossy(&settings);
    let value = |key: &str| value_of(&settings, key);
    let theirs =
        value("mappedFileSizeCommitLog").and_then(|value| value.parse().ok()).unwrap_or(segment_bytes);
    if theirs != segment_bytes {
        return Err(format!(
            "{address} has mappedFileSizeCommitLog={theirs}, but this slave has {segment_bytes}; restart \
             the slave with the master's value and an empty store"
        ));
    }
    // Under SYNC_FLUSH Apache's send before they sync, and may lose what they never acknowledged. Only ours have this key.
    let is_ours = value("proposalQueueBytes").is_some();
    Ok(value("brokerRole") == Some("SYNC_MASTER")
        && (is_ours || value("flushDiskType") == Some("ASYNC_FLUSH")))
}

/// Finds a value in an answer to GET_BROKER_CONFIG.
pub(crate) fn value_of<'a>(settings: &'a str, key: &str) -> Option<&'a str> {
    settings.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='))
}

/// Returns from where a slave copies the log of a master that registered `ha_address`.
fn copied_from(context: &Context, ha_address: String) -> String {
    context.config().ha_master_address.clone().unwrap_or(ha_address)
}

/// Asks where a broker's log begins and ends.
async fn ends_of_log(client: &Client, address: &str) -> Result<(PhysicalOffset, PhysicalOffset), String> {
    let info: KvTable = ask(client, address, RequestCode::GetBrokerRuntimeInfo).await?;
    let number = |key: &str| {
        let text = info.table.get(key).ok_or_else(|| format!("{address} did not report {key}"))?;
        let number: i64 =
            text.parse().map_err(|_| format!("{address} reported an invalid value: {key}={text}"))?;
        // Apache's says -1 of a log without a file.
        Ok::<_, String>(PhysicalOffset(u64::try_from(number).unwrap_or(0)))
    };
    Ok((number("commitLogMinOffset")?, number("commitLogMaxOffset")?))
}

/// Follows the master's tables until told to stop.
pub(crate) async fn run(
    context: Arc<Context>,
    consumed: Arc<Consumed>,
    client: Client,
    mut master: watch::Receiver<Option<Master>>,
    mut stop: watch::Receiver<bool>,
) {
    let mut failures = 0;
    let mut ahead = None;
    let mut lost = Vec::new();
    loop {
        let known = master.borrow_and_update().clone();
        let topics = topics_seen(&context);
        let followed = match &known {
            Some(known) => follow(&context, &consumed, &client, known, &mut ahead, &mut lost).await,
            None => Err(no_master(&context)),
        };
        let pause = match followed {
            Ok(()) => {
                if std::mem::take(&mut failures) >= FAILURES_IN_SILENCE {
                    tracing::info!("metadata synchronization with the master resumed");
                }
                SYNC_INTERVAL
            }
            Err(reason) => {
                // It is another log's, if the next one is.
                ahead = None;
                failures += 1;
                if failures == FAILURES_IN_SILENCE {
                    tracing::warn!(
                        reason,
                        "cannot synchronize metadata with the master; retrying every second"
                    );
                }
                // There may be another one, which the answers to registrations name. Each carries all topics.
                if failures <= FAILURES_TO_ASK || failures.is_multiple_of(FAILURES_TO_ASK) {
                    context.announcer.topics_changed();
                }
                RETRY_INTERVAL
            }
        };
        let due = Instant::now() + pause;
        loop {
            let progress = tokio::select! {
                _ = stop.wait_for(|stop| *stop) => return,
                changed = master.changed() => if changed.is_err() { return } else { break },
                () = tokio::time::sleep_until(due) => break,
                () = new_topics(&context, topics), if pause == SYNC_INTERVAL => break,
                progress = reached(&context, &mut ahead) => progress,
            };
            if let Err(reason) = take_over(&context, &consumed, progress).await {
                tracing::warn!(
                    reason,
                    "cannot apply the master's consumption and delivery progress; will retry"
                );
            }
        }
    }
}

/// Waits until the log comes as far as the master's was when it said this.
async fn reached(context: &Context, ahead: &mut Option<Progress>) -> Progress {
    loop {
        if let Some(progress) = ahead.take_if(|progress| context.store().log().committed() >= progress.end) {
            return progress;
        }
        tokio::time::sleep(NEW_TOPIC_INTERVAL).await;
    }
}

/// Waits until there are messages of a topic that had none, or was deleted and made again.
async fn new_topics(context: &Context, seen: (usize, u64)) {
    let is_known = |(topics, begun_again)| topics <= seen.0 && begun_again == seen.1;
    while is_known(topics_seen(context)) {
        tokio::time::sleep(NEW_TOPIC_INTERVAL).await;
    }
}

/// Counts topics that have messages, and queues that began again.
fn topics_seen(context: &Context) -> (usize, u64) {
    let begun_again = if let Ha::Slave(slave) = &context.ha { slave.status().begun_again } else { 0 };
    (context.store().queues().topics().len(), begun_again)
}

pub(crate) async fn ask<T: DeserializeOwned>(
    client: &Client,
    address: &str,
    code: RequestCode,
) -> Result<T, String> {
    read(address, code, &answer(client, address, code).await?)
}

fn read<T: DeserializeOwned>(address: &str, code: RequestCode, answer: &Command) -> Result<T, String> {
    answer.json().map_err(|error| format!("invalid {} response from {address}: {error}", code.name()))
}

async fn answer(client: &Client, address: &str, code: RequestCode) -> Result<Command, String> {
    let answer = client.call(address, Command::request(code), ANSWER_WITHIN).await;
    successful(address, code, answer.map_err(|error| error.to_string())?)
}

pub(crate) fn successful(address: &str, code: RequestCode, answer: Command) -> Result<Command, String> {
    if answer.code != ResponseCode::Success.number() {
        let remark = answer.remark.unwrap_or_default();
        return Err(format!("{address} responded to {} with code {}: {remark}", code.name(), answer.code));
    }
    Ok(answer)
}

/// A table that a master gives out in parts, as a large one is longer than a frame may be.
trait Table: Default + DeserializeOwned {
    const CODE: RequestCode;
    /// Fields of the request: the first entry wanted, and how many at most.
    const WANTED: [&'static str; 2];
    /// Field of the answer: entries of the whole table.
    const TOTAL: &'static str;

    fn version(&self) -> DataVersion;
    fn count(&self) -> usize;
    fn append(&mut self, part: Self);
}

impl Table for TopicConfigSerializeWrapper {
    const CODE: RequestCode = RequestCode::GetAllTopicConfig;
    const WANTED: [&'static str; 2] = ["topicSeq", "maxTopicNum"];
    const TOTAL: &'static str = "totalTopicNum";

    fn version(&self) -> DataVersion {
        self.data_version
    }

    fn count(&self) -> usize {
        self.topic_config_table.len()
    }

    fn append(&mut self, part: Self) {
        self.topic_config_table.extend(part.topic_config_table);
    }
}

impl Table for SubscriptionGroupWrapper {
    const CODE: RequestCode = RequestCode::GetAllSubscriptiongroupConfig;
    const WANTED: [&'static str; 2] = ["groupSeq", "maxGroupNum"];
    const TOTAL: &'static str = "totalGroupNum";

    fn version(&self) -> DataVersion {
        self.data_version
    }

    fn count(&self) -> usize {
        self.subscription_group_table.len()
    }

    fn append(&mut self, part: Self) {
        self.subscription_group_table.extend(part.subscription_group_table);
        self.forbidden_table.extend(part.forbidden_table);
    }
}

/// Asks for all parts of a table, from the first one again if it changes meanwhile. Source: RocketMQ `BrokerOuterAPI.getAllTopicConfig`.
async fn ask_in_parts<T: Table>(client: &Client, address: &str) -> Result<T, String> {
    let until = Instant::now() + PARTS_WITHIN;
    let [first, most] = T::WANTED;
    let mut table = T::default();
    let mut version: Option<DataVersion> = None;
    while Instant::now() < until {
        let known = version.as_ref().map(json::to_vec).unwrap_or_default();
        let request = Command::request(T::CODE)
            .with_field(first, table.count().to_string())
            .with_field(most, PART_MAX.to_string())
            .with_field("dataVersion", String::from_utf8_lossy(&known));
        let answer = client.call(address, request, ANSWER_WITHIN).await.map_err(|error| error.to_string())?;
        let answer = successful(address, T::CODE, answer)?;
        let part: T = read(address, T::CODE, &answer)?;
        if version.is_some_and(|version| version != part.version()) {
            (table, version) = (T::default(), None);
            continue;
        }
        version = Some(part.version());
        table.append(part);
        let total = answer.ext_fields.get(T::TOTAL).and_then(|total| total.parse().ok());
        // Older masters do not say it, and give out all at once.
        if total.is_none_or(|total: usize| table.count() >= total) {
            return Ok(table);
        }
    }
    Err(format!(
        "{address} did not return a complete {} response in time, or the data changes too often",
        T::CODE.name()
    ))
}

/// Answer to 402.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct RequestModes {
    message_request_mode_map: BTreeMap<Topic, BTreeMap<Group, SetMessageRequestModeRequestBody>>,
}

/// Asks for all tables and takes over what differs. What is only known of a longer log comes to `ahead`.
/// `reported_lost` holds the topics that the master lacked last time without having deleted them.
async fn follow(
    context: &Context,
    consumed: &Consumed,
    client: &Client,
    master: &Master,
    ahead: &mut Option<Progress>,
    reported_lost: &mut Vec<Topic>,
) -> Result<(), String> {
    let Ha::Slave(slave) = &context.ha else { return Err("this broker is not a slave".into()) };
    let copy = slave.status();
    if copy.master != Some(copied_from(context, master.ha_address.clone())) {
        if copy.master.is_some() {
            slave.look_for_master();
        }
        return Err(copy
            .trouble
            .unwrap_or_else(|| "the log has not yet been compared with the master's log".into()));
    }
    let address = &master.address;
    let topics: TopicConfigSerializeWrapper = ask_in_parts(client, address).await?;
    let groups: SubscriptionGroupWrapper = ask_in_parts(client, address).await?;
    // Masters before 5.0 do not know the question.
    let modes = answer(client, address, RequestCode::GetAllMessageRequestMode).await;
    let modes: RequestModes = modes.ok().and_then(|answer| answer.json().ok()).unwrap_or_default();
    let mut changes = Vec::new();
    let lost =
        absent::follow((context, slave.as_ref()), (client, address.as_str()), &topics, &mut changes).await?;
    if let Some(example) = lost.first().filter(|_| lost != *reported_lost) {
        tracing::warn!(
            count = lost.len(), %example,
            "the master has messages of topics that it does not list; keeping these topics. If it has lost \
             config/topics.json, recreate them or restore the file from this slave"
        );
    }
    follow_topics(context, topics, &mut changes);
    // A master that has lost its topics may have lost its groups too.
    follow_groups(context, groups, lost.is_empty(), &mut changes);
    *reported_lost = lost;
    for mode in modes.message_request_mode_map.into_values().flat_map(BTreeMap::into_values) {
        if context.metadata.request_modes().get(&mode.topic, &mode.consumer_group).as_ref() != Some(&mode) {
            changes.push(MetadataCommand::PutRequestMode(mode));
        }
    }
    change_all(context, &changes)?;
    let known =
        |group: &Group, topic: &Topic, queue_id| context.metadata.offsets().get(group, topic, queue_id);
    consumed.give_back(client, address, known).await?;
    if ahead.is_none() {
        *ahead = Some(progress(client, address).await?);
    }
    consumed.heard();
    save(context).await
}

async fn save(context: &Context) -> Result<(), String> {
    // At once, as Java's does: a slave that is killed may be started again as the master, and the others then follow its tables.
    let replication = context.replication.clone();
    let saved = tokio::task::spawn_blocking(move || replication.save_tables()).await;
    saved.map_err(|error| error.to_string())?.map_err(|error| format!("cannot save metadata: {error}"))
}

fn change_all(context: &Context, changes: &[MetadataCommand]) -> Result<(), String> {
    changes
        .iter()
        .try_for_each(|change| context.replication.follow(change))
        .map_err(|error| error.to_string())
}

/// How far messages were consumed and delivered at the master when its log ended at `end`.
struct Progress {
    end: PhysicalOffset,
    offsets: ConsumerOffsetSerializeWrapper,
    delay: DelayOffsetSerializeWrapper,
    /// Timer messages: what is delivered, and the first one that waits, if the master says it.
    timers: Option<(TimerClaim, Option<QueueOffset>)>,
}

async fn progress(client: &Client, address: &str) -> Result<Progress, String> {
    let offsets: ConsumerOffsetSerializeWrapper =
        ask(client, address, RequestCode::GetAllConsumerOffset).await?;
    let delay: DelayOffsetSerializeWrapper = ask(client, address, RequestCode::GetAllDelayOffset).await?;
    // A master without a wheel says so with an error.
    let timers = answer(client, address, RequestCode::GetTimerCheckPoint).await.ok();
    let timers = timers.and_then(|answer| timer_checkpoint::claim_of_master(&answer.body.to_bytes()));
    // Last, so that it is behind all that was done until then.
    let (_, end) = ends_of_log(client, address).await?;
    Ok(Progress { end, offsets, delay, timers })
}

async fn take_over(context: &Context, consumed: &Consumed, progress: Progress) -> Result<(), String> {
    let Progress { offsets, delay, timers, .. } = progress;
    let levels = delay.offset_table.into_iter().filter_map(|(level, offset)| {
        Some((u32::try_from(level).ok()?, QueueOffset(u64::try_from(offset).ok()?)))
    });
    let mut offsets = offset_table(offsets);
    consumed.leave_out(&mut offsets);
    context.replication.follow_progress(offsets, levels.collect());
    consumed.taken_over();
    if let Some((claim, first_pending)) = timers {
        let first_pending = first_pending.unwrap_or(context.metadata.timers().progress().first_pending);
        change_all(context, &[MetadataCommand::CommitTimers { claim, first_pending }])?;
    }
    save(context).await
}

fn follow_topics(context: &Context, theirs: TopicConfigSerializeWrapper, changes: &mut Vec<MetadataCommand>) {
    let ours = context.metadata.topics();
    for (name, config) in theirs.topic_config_table {
        let config = config.with_simple_queues();
        if ours.get(&name).is_none_or(|known| *known != config) {
            changes.push(MetadataCommand::PutTopic(config));
        }
    }
}

fn follow_groups(
    context: &Context,
    theirs: SubscriptionGroupWrapper,
    is_complete: bool,
    changes: &mut Vec<MetadataCommand>,
) {
    let ours = context.metadata.groups();
    if is_complete && !theirs.subscription_group_table.is_empty() {
        let gone = ours
            .all()
            .into_iter()
            .filter(|known| !theirs.subscription_group_table.contains_key(&known.group_name));
        changes.extend(gone.map(|known| MetadataCommand::DeleteGroup {
            group: known.group_name.clone(),
            // If the master keeps them they come back with its progress.
            clean_offsets: true,
        }));
    }
    for (name, config) in theirs.subscription_group_table {
        if ours.get(&name).is_none_or(|known| *known != config) {
            changes.push(MetadataCommand::PutGroup(Box::new(config)));
        }
    }
    let known = ours.snapshot().forbidden_table;
    let named = known.iter().chain(&theirs.forbidden_table);
    for (group, topic) in named.flat_map(|(group, topics)| topics.keys().map(move |topic| (group, topic))) {
        let readable = is_readable(&theirs.forbidden_table, group, topic);
        if ours.is_readable(group, topic) != readable {
            changes.push(MetadataCommand::SetReadable {
                group: group.clone(),
                topic: topic.clone(),
                readable,
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::future::pending;
    use std::sync::Mutex;

    use super::*;
    use crate::model::{Perm, TopicConfig};
    use crate::remoting::{Answer, ClientConfig, Connection, Server, ServerConfig, Service};

    /// Has its answers ready, and keeps the requests.
    struct Prepared {
        answers: Mutex<VecDeque<Command>>,
        asked: Mutex<Vec<Command>>,
    }

    impl Service for Prepared {
        async fn call(&self, _: &Connection, request: Command) -> Answer {
            self.asked.lock().unwrap().push(request);
            Answer::Now(self.answers.lock().unwrap().pop_front().expect("a request more than expected"))
        }

        fn closed(&self, _: &Connection) {}
    }

    /// Returns the topics that a slave has after these answers, and the first one of each part that it asked for.
    async fn topics_after(answers: Vec<Command>) -> (Vec<String>, Vec<String>) {
        let server = Server::bind("127.0.0.1:0", ServerConfig::default()).await.unwrap();
        let address = server.local_addr().to_string();
        let master = Arc::new(Prepared { answers: Mutex::new(answers.into()), asked: Mutex::default() });
        tokio::spawn(server.serve(Arc::clone(&master), pending::<()>()));
        let client = Client::new(ClientConfig::default());
        let table: TopicConfigSerializeWrapper = ask_in_parts(&client, &address).await.unwrap();
        let asked = master.asked.lock().unwrap();
        let first = asked.iter().map(|request| request.ext_fields.get("topicSeq").unwrap().to_owned());
        (table.topic_config_table.into_keys().map(|topic| topic.to_string()).collect(), first.collect())
    }

    #[tokio::test]
    async fn a_table_comes_in_parts_and_anew_if_it_changes_meanwhile() {
        let part = |version: i64, names: &[&str]| {
            let topics = names.iter().map(|name| TopicConfig::new(Topic::new(name), 1, Perm::READ_WRITE));
            Command::response(ResponseCode::Success).with_json(&TopicConfigSerializeWrapper {
                data_version: DataVersion { counter: version, ..DataVersion::default() },
                topic_config_table: topics.map(|topic| (topic.topic_name.clone(), topic)).collect(),
            })
        };
        let of_three = |version: i64, names: &[&str]| part(version, names).with_field("totalTopicNum", "3");
        let answers = vec![
            of_three(1, &["a", "b"]),
            of_three(2, &["b", "c"]),
            of_three(2, &["b", "c"]),
            of_three(2, &["d"]),
        ];
        let (topics, first) = topics_after(answers).await;
        assert_eq!((topics.join(" "), first.join(" ")), ("b c d".to_owned(), "0 2 0 2".to_owned()));
        let (topics, first) = topics_after(vec![part(1, &["a", "b"])]).await;
        assert_eq!((topics.join(" "), first.join(" ")), ("a b".to_owned(), "0".to_owned()), "an old master");
    }

    #[test]
    fn a_master_that_is_busy_has_not_said_that_it_promised_nothing() {
        let says = |settings: &'static str| Command::response(ResponseCode::Success).with_body(settings);
        for (answer, promised) in [
            (says("brokerRole=SYNC_MASTER\nflushDiskType=ASYNC_FLUSH\n"), Some(true)),
            (says("brokerRole=SYNC_MASTER\nflushDiskType=SYNC_FLUSH\n"), Some(false)),
            (says("brokerRole=SYNC_MASTER\nflushDiskType=SYNC_FLUSH\nproposalQueueBytes=1\n"), Some(true)),
            (says("brokerRole=ASYNC_MASTER\nflushDiskType=SYNC_FLUSH\nproposalQueueBytes=1\n"), Some(false)),
            (says("brokerRole=ASYNC_MASTER\nflushDiskType=ASYNC_FLUSH\n"), Some(false)),
            (
                says("brokerRole=SYNC_MASTER\nflushDiskType=ASYNC_FLUSH\nmappedFileSizeCommitLog=4096\n"),
                Some(true),
            ),
            (says("mappedFileSizeCommitLog=8192\n"), None),
            (Command::not_supported(26), Some(false)),
            (Command::response(ResponseCode::SystemBusy).with_remark("[TIMEOUT_CLEAN_QUEUE]"), None),
            (Command::response(ResponseCode::SystemError), None),
        ] {
            let code = answer.code;
            assert_eq!(is_promise("master", answer, 4096).ok(), promised, "{code}");
        }
    }
}
