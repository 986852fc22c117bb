//! Finds the connected clients of a source that would fail after a migration, or stall at a failover of the new group.

use anyhow::Result;
use futures_util::future::try_join_all;
use quorate_base::model::Group;
use quorate_client::{Peer, request};
use quorate_config::source::{Release, Reported};
use quorate_protocol::remoting::Language;
use quorate_protocol::remoting::body::DirectClient;
use quorate_protocol::remoting::header::GetConsumerConnectionListRequestHeader;

use super::CONCURRENT_REQUESTS;
use super::report::Report;
use crate::client::some_names;
use crate::ops::doctor::failover::{Protection, stalls};

pub(super) async fn check(
    source: Peer<'_>,
    settings: &Reported,
    groups: &[&Group],
    report: &mut Report,
) -> Result<()> {
    let (mut clients, mut class_filters) = (Vec::new(), Vec::new());
    for groups in groups.chunks(CONCURRENT_REQUESTS) {
        let requests = groups.iter().map(|group| {
            source.call(request::get_consumer_connection_list(&GetConsumerConnectionListRequestHeader {
                consumer_group: (*group).clone(),
            }))
        });
        for (group, response) in groups.iter().zip(try_join_all(requests).await?) {
            // An offline group gets an error.
            let Ok(online) = response.value() else { continue };
            if online.subscription_table.values().any(|subscription| subscription.class_filter_mode) {
                class_filters.push(group.as_str());
            }
            let members = online.connection_set.into_iter();
            clients.extend(members.map(|member| {
                client(member.client_id, &member.client_addr, member.language, member.version, true)
            }));
        }
    }
    if settings.is_before(Release(494)) {
        report.notes.push("this release cannot list its producers, so only consumers were checked".into());
    } else {
        let producers = source.ask(request::get_all_producer_info()).await?.data.into_values().flatten();
        clients
            .extend(producers.map(|it| client(it.client_id, &it.remote_ip, it.language, it.version, false)));
    }
    if !class_filters.is_empty() {
        report.clients.push(format!(
            "these consumer groups would fail, because they use class filters: {}; use tags or SQL92",
            some_names(&class_filters)
        ));
    }
    let mut proxied = Vec::from_iter(
        clients.iter().filter(|client| client.is_grpc).map(|client| client.client_id.as_str()),
    );
    proxied.sort_unstable();
    proxied.dedup();
    if !proxied.is_empty() {
        report.clients.push(format!(
            "these gRPC clients would fail at the cut, because they use the source's own endpoint and ignore the routes: {}; give \
             them a separate proxy, or the new replicas' grpcServerPort once those relay",
            some_names(&proxied)
        ));
    }
    let stalled = stalls(clients.iter().filter(|client| !client.is_grpc), Protection::default());
    report.clients.extend(stalled.into_iter().map(|(problem, remedy)| format!("{problem}. {remedy}")));
    Ok(())
}

fn client(
    client_id: String,
    address: &str,
    language: Language,
    version: i32,
    is_consumer: bool,
) -> DirectClient {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_start_matches('/').to_owned();
    DirectClient { is_grpc: is_grpc_id(&client_id), client_id, host, language, version, is_consumer }
}

/// The gRPC SDKs name themselves `HOST@PID@INDEX@TIME`. A separate proxy does not register its clients at the broker.
fn is_grpc_id(id: &str) -> bool {
    matches!(Vec::from_iter(id.split('@'))[..], [_, pid, index, time] if pid.parse::<u64>().is_ok() && index.parse::<u64>().is_ok() && time != "STREAM")
}
