//! Body of BATCH_ACK_MESSAGE (200151).

use quorate_base::model::{Group, Topic};
use serde::{Deserialize, Serialize};

/// Body of 200151.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BatchAckMessageRequestBody {
    /// What is acknowledged, by pop.
    #[serde(default)]
    pub acks: Vec<BatchAck>,
    /// The broker group.
    pub broker_name: Option<String>,
}

/// Messages of one pop from one queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchAck {
    /// Base64 of a Java `BitSet`: bit i is the message at the start offset + i.
    #[serde(rename = "b", alias = "bitSet", default)]
    pub bit_set: String,
    /// The consumer group.
    #[serde(rename = "c", alias = "consumerGroup")]
    pub consumer_group: Group,
    /// How long they stay hidden, in milliseconds.
    #[serde(rename = "it", alias = "invisibleTime", default)]
    pub invisible_time: i64,
    /// When they were popped, in milliseconds since 1970.
    #[serde(rename = "pt", alias = "popTime")]
    pub pop_time: i64,
    /// The queue.
    #[serde(rename = "q", alias = "queueId")]
    pub queue_id: i32,
    /// `0`, or which retry topic they were popped from: `1`, `2`.
    #[serde(rename = "r", alias = "retry")]
    pub retry: Option<String>,
    /// Queue of the revive topic.
    #[serde(rename = "rq", alias = "reviveQueueId")]
    pub revive_queue_id: i32,
    /// Where the pop began in the queue.
    #[serde(rename = "so", alias = "startOffset")]
    pub start_offset: i64,
    /// The topic.
    #[serde(rename = "t", alias = "topic")]
    pub topic: Topic,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::remoting::json;

    #[test]
    fn batches_are_read_and_written() {
        let text = r#"{"acks":[{"b":"AQI=","c":"G","it":60000,"pt":7,"q":1,"r":"0","rq":3,"so":10,"t":"T"}],"brokerName":"broker-a"}"#;
        let body: BatchAckMessageRequestBody = json::from_str(text).unwrap();
        assert_eq!(json::to_vec(&body), text.as_bytes());
        let long = r#"{"acks":[{"bitSet":"AQI=","consumerGroup":"G","invisibleTime":60000,"popTime":7,"queueId":1,"retry":"0","reviveQueueId":3,"startOffset":10,"topic":"T"}],"brokerName":"broker-a"}"#;
        assert_eq!(json::from_str::<BatchAckMessageRequestBody>(long).unwrap(), body);
    }
}
