//! Finds messages by position, key or unique ID.

use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use quorate_base::message::{OffsetMessageId, key};
use quorate_base::model::Topic;
use quorate_client::{Request, request};
use quorate_protocol::remoting::ResponseCode;
use quorate_protocol::remoting::body::BrokerData;
use quorate_protocol::remoting::header::{
    BEFORE_POSITION, QueryMessageRequestHeader, UNINDEXED, VIEWED_ID, ViewMessageRequestHeader, WAS_MIGRATED,
};

use super::record::Stored;
use crate::client::{CALL_TIMEOUT, Problems, Session, accept, is_refused};

/// Most messages that a query for a unique key returns, as in Java's tools.
pub(crate) const UNIQUE_MAX: i32 = 32;

/// A message, and the broker that returned it. The broker named in the message may have moved or may no longer lead.
pub(crate) struct Found {
    pub(crate) message: Stored,
    pub(crate) broker: String,
}

/// Reads the message at a CommitLog offset from any replica of a group.
pub(crate) async fn view(
    session: &Session,
    topic: Option<&Topic>,
    group: &BrokerData,
    id: OffsetMessageId,
) -> Result<Found> {
    Ok(view_at(session, topic, group, id).await?.0)
}

/// Like [`view`], for a group that may not be the ID's. Returns only a message that has the ID, or had it before a migration.
pub(crate) async fn view_if_named(
    session: &Session,
    topic: Option<&Topic>,
    group: &BrokerData,
    id: OffsetMessageId,
) -> Option<Found> {
    let (found, was_migrated) = view_at(session, topic, group, id).await.ok()?;
    (was_migrated || OffsetMessageId::parse(&found.message.offset_msg_id) == Some(id)).then_some(found)
}

async fn view_at(
    session: &Session,
    topic: Option<&Topic>,
    group: &BrokerData,
    id: OffsetMessageId,
) -> Result<(Found, bool)> {
    let header = ViewMessageRequestHeader { topic: topic.cloned(), offset: i64::try_from(id.offset.0)? };
    let request = request::view_message_by_id(&header).with_field(VIEWED_ID, &id.to_string());
    let response = session.call_group(group, &request, CALL_TIMEOUT).await?;
    let was_migrated = response.frame.ext_fields.get(WAS_MIGRATED).is_some();
    match Stored::decode_all(&accept(&response)?)?.into_iter().next() {
        Some(message) => Ok((Found { message, broker: response.address }, was_migrated)),
        None => bail!("{} has no message at CommitLog offset {}", response.address, id.offset.0),
    }
}

pub(crate) struct Query<'a> {
    pub(crate) topic: &'a Topic,
    pub(crate) route_of: &'a Topic,
    pub(crate) key: &'a str,
    pub(crate) unique: bool,
    pub(crate) max: i32,
    /// Milliseconds since 1970.
    pub(crate) from: i64,
    pub(crate) to: i64,
}

impl Query<'_> {
    pub(super) fn request(&self, last_key: Option<&str>) -> Request<Bytes> {
        let header = QueryMessageRequestHeader {
            topic: self.topic.clone(),
            key: self.key.to_owned(),
            max_num: self.max,
            begin_timestamp: self.from,
            end_timestamp: self.to,
            index_type: Some(if self.unique { "U" } else { "K" }.into()),
            last_key: last_key.map(str::to_owned),
        };
        request::query_message(&header)
    }

    /// Asks the indexes of all brokers of the topic, and drops what only has a key of the same hash. A broker that fails is a problem.
    pub(crate) async fn run(
        &self,
        session: &Session,
        last_key: Option<&str>,
        problems: &mut Problems,
    ) -> Result<Vec<Found>> {
        let mut found = Vec::new();
        for group in &session.whole_route(self.route_of).await?.broker_datas {
            found.extend(
                problems.or_problem(self.page(session, group, last_key, None).await).into_iter().flatten(),
            );
        }
        if let Some(key) =
            in_upper_case(self.key).filter(|_| self.unique && found.is_empty() && problems.all_well())
        {
            return Box::pin(Query { key: &key, ..*self }.run(session, last_key, problems)).await;
        }
        found.sort_by_key(|found| found.message.store_timestamp);
        Ok(found)
    }

    /// Returns the newest matches in one broker group, oldest first. Quorate returns only those `before` a CommitLog offset.
    pub(crate) async fn page(
        &self,
        session: &Session,
        group: &BrokerData,
        last_key: Option<&str>,
        before: Option<u64>,
    ) -> Result<Vec<Found>> {
        let request = self.request(last_key).with_field("_UNIQUE_KEY_QUERY", &self.unique.to_string());
        let request = before
            .into_iter()
            .fold(request, |request, at| request.with_field(BEFORE_POSITION, &at.to_string()));
        let response = session.call_group(group, &request, CALL_TIMEOUT).await?;
        ensure!(
            !response.frame.ext_fields.is_true(UNINDEXED),
            "{} has messageIndexEnable=false, and was not searched",
            response.address
        );
        let mut messages = match accept(&response) {
            Err(error) if is_refused(&error, ResponseCode::QueryNotFound) => Vec::new(),
            records => Stored::decode_all(&records?)?,
        };
        messages.retain(|message| match self.unique {
            true => message.msg_id == self.key,
            false => {
                message.property(key::KEYS).is_some_and(|keys| keys.split(' ').any(|key| key == self.key))
            }
        });
        Ok(messages.into_iter().map(|message| Found { message, broker: response.address.clone() }).collect())
    }
}

/// Returns the form in which clients generate a message ID, if that differs from the text.
pub(super) fn in_upper_case(id: &str) -> Option<String> {
    Some(id.to_ascii_uppercase())
        .filter(|upper| upper != id && id.len() >= 32 && id.bytes().all(|digit| digit.is_ascii_hexdigit()))
}
