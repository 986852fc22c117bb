//! Requests from a slave to its master, and from a Raft group to the source of its migration.

use std::time::Duration;

use quorate_base::model::{DataVersion, PhysicalOffset};
use quorate_protocol::remoting::body::{KvTable, SubscriptionGroupWrapper, TopicTable};
use quorate_protocol::remoting::{Client, Command, RequestCode, ResponseCode, json};
use serde::de::DeserializeOwned;
use tokio::time::Instant;

/// Long enough for a large table.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);
/// Timeout for all pages of a table, including restarts after a concurrent change.
const PARTS_WITHIN: Duration = Duration::from_secs(60);
/// Source: RocketMQ `maxPageSize`.
const PART_MAX: usize = 2000;

pub(super) async fn call(client: &Client, address: &str, request: Command) -> Result<Command, String> {
    client.call(address, request, ANSWER_WITHIN).await.map_err(|error| error.to_string())
}

/// Returns the start and the end of a broker's log.
pub(super) async fn ends_of_log(
    client: &Client,
    address: &str,
) -> Result<(PhysicalOffset, PhysicalOffset), String> {
    ends_in(address, &ask::<KvTable>(client, address, RequestCode::GetBrokerRuntimeInfo).await?)
}

/// Finds the same in a response to GET_BROKER_RUNTIME_INFO.
pub(crate) fn ends_in(address: &str, info: &KvTable) -> Result<(PhysicalOffset, PhysicalOffset), String> {
    let number = |key: &str| {
        let text = info.table.get(key).ok_or_else(|| format!("{address} did not report {key}"))?;
        let number: i64 =
            text.parse().map_err(|_| format!("{address} reported an invalid value: {key}={text}"))?;
        // Apache RocketMQ reports -1 for a log without a segment.
        Ok::<_, String>(PhysicalOffset(u64::try_from(number).unwrap_or(0)))
    };
    Ok((number("commitLogMinOffset")?, number("commitLogMaxOffset")?))
}

pub(crate) async fn ask<T: DeserializeOwned>(
    client: &Client,
    address: &str,
    code: RequestCode,
) -> Result<T, String> {
    read(address, code, &answer(client, address, code).await?)
}

/// Like [`ask`], but returns `None` if the master is Apache RocketMQ or a release that lacks the request.
pub(crate) async fn ask_if_supported<T: DeserializeOwned>(
    client: &Client,
    address: &str,
    code: RequestCode,
) -> Result<Option<T>, String> {
    let response = call(client, address, Command::request(code)).await?;
    if response.response_code() == Some(ResponseCode::RequestCodeNotSupported) {
        return Ok(None);
    }
    read(address, code, &successful(address, code, response)?).map(Some)
}

pub(crate) fn read<T: DeserializeOwned>(
    address: &str,
    code: RequestCode,
    answer: &Command,
) -> Result<T, String> {
    answer.json().map_err(|error| format!("invalid {} response from {address}: {error}", code.name()))
}

pub(crate) async fn answer(client: &Client, address: &str, code: RequestCode) -> Result<Command, String> {
    successful(address, code, call(client, address, Command::request(code)).await?)
}

pub(crate) fn successful(address: &str, code: RequestCode, answer: Command) -> Result<Command, String> {
    if answer.code != ResponseCode::Success.number() {
        let remark = answer.remark.unwrap_or_default();
        return Err(format!("{address} responded to {} with code {}: {remark}", code.name(), answer.code));
    }
    Ok(answer)
}

/// A table that the master returns in pages, because it can exceed the frame size.
pub(crate) trait Table: Default + DeserializeOwned {
    const CODE: RequestCode;
    /// The request fields for the first entry and the page size.
    const WANTED: [&'static str; 2];
    /// The response field for the size of the whole table.
    const TOTAL: &'static str;

    fn version(&self) -> DataVersion;
    fn count(&self) -> usize;
    fn append(&mut self, part: Self);
}

impl Table for TopicTable {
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
        self.topic_queue_mapping_detail_map.extend(part.topic_queue_mapping_detail_map);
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

/// Reads all pages of a table, and restarts if it changes meanwhile. Source: RocketMQ
/// `BrokerOuterAPI.getAllTopicConfig`.
pub(crate) async fn ask_in_parts<T: Table>(client: &Client, address: &str) -> Result<T, String> {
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
        let answer = successful(address, T::CODE, call(client, address, request).await?)?;
        let part: T = read(address, T::CODE, &answer)?;
        if version.is_some_and(|version| version != part.version()) {
            (table, version) = (T::default(), None);
            continue;
        }
        match version.replace(part.version()) {
            Some(_) => table.append(part),
            None => table = part,
        }
        let total = answer.ext_fields.get(T::TOTAL).and_then(|total| total.parse().ok());
        // Older masters omit the total and return the whole table.
        if total.is_none_or(|total: usize| table.count() >= total) {
            return Ok(table);
        }
    }
    Err(format!(
        "{address} did not return a complete {} response in time, or the data changes too often",
        T::CODE.name()
    ))
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::future::pending;
    use std::sync::{Arc, Mutex};

    use quorate_base::env::spawn;
    use quorate_base::model::{Perm, Topic, TopicConfig};
    use quorate_protocol::remoting::{Answer, ClientConfig, Connection, Server, ServerConfig, Service};

    use super::*;

    /// A master with prepared responses, which records the requests.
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

    /// Returns the topics that a slave reads from these responses, and the start of each page that it requested.
    async fn topics_after(answers: Vec<Command>) -> (Vec<String>, Vec<String>) {
        let server = Server::bind("127.0.0.1:0", ServerConfig::default()).await.unwrap();
        let address = server.local_addr().to_string();
        let master = Arc::new(Prepared { answers: Mutex::new(answers.into()), asked: Mutex::default() });
        spawn(server.serve(Arc::clone(&master), pending::<()>()));
        let client = Client::new(ClientConfig::default());
        let table: TopicTable = ask_in_parts(&client, &address).await.unwrap();
        assert_ne!(table.data_version, DataVersion::default());
        let asked = master.asked.lock().unwrap();
        let first = asked.iter().map(|request| request.ext_fields.get("topicSeq").unwrap().to_owned());
        (table.topic_config_table.into_keys().map(|topic| topic.to_string()).collect(), first.collect())
    }

    #[tokio::test]
    async fn a_table_comes_in_parts_and_anew_if_it_changes_meanwhile() {
        let part = |version: i64, names: &[&str]| {
            let topics = names.iter().map(|name| TopicConfig::new(Topic::new(name), 1, Perm::READ_WRITE));
            Command::response(ResponseCode::Success).with_json(&TopicTable {
                data_version: DataVersion { counter: version, ..DataVersion::default() },
                topic_config_table: topics.map(|topic| (topic.topic_name.clone(), topic)).collect(),
                ..TopicTable::default()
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
}
