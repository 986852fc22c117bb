//! Sends every request code from a foreign address, and compares the result with a classification of its own.

use quorate_protocol::remoting::{Command, RequestCode, ResponseCode};

use super::{OUTSIDE, PROTECTED, Site};
use crate::harness::{GROUP, Peer, Servers, route_lookup, wait};

/// They export the log or secrets, destroy data, or reconfigure a server.
const FOR_TRUSTED: &str = "\
    ACCEPT_RETENTION ADD_WRITE_PERM_OF_BROKER ANNOUNCE_CLAIM ASSIGN_NAME AUTH_CREATE_ACL AUTH_CREATE_USER AUTH_DELETE_ACL \
    AUTH_DELETE_USER AUTH_GET_ACL AUTH_GET_USER AUTH_LIST_ACL AUTH_LIST_USER AUTH_UPDATE_ACL AUTH_UPDATE_USER BROKER_HEARTBEAT \
    CLEAN_EXPIRED_CONSUMEQUEUE CLEAN_UNUSED_TOPIC CLONE_GROUP_OFFSET CONSUME_MESSAGE_DIRECTLY DECIDE_TRANSACTIONS \
    DELETE_EXPIRED_COMMITLOG DELETE_KV_CONFIG DELETE_MESSAGE_REQUEST_MODE DELETE_SUBSCRIPTIONGROUP DELETE_SUBSCRIPTION_GROUP_LIST \
    DELETE_TIER_PIN DELETE_TOPIC_IN_BROKER DELETE_TOPIC_IN_BROKER_LIST DELETE_TOPIC_IN_NAMESRV DISCARD_PENDING FORGET_NAME \
    GET_TIER_PINS INVOKE_BROKER_TO_RESET_OFFSET PAUSE_CONSUMPTION PIN_TIER PURGE_TOPIC PUT_KV_CONFIG QUERY_DATA_VERSION RAFT_ADD_PEER \
    RAFT_ADD_STANDBY RAFT_CLAIM_NAME RAFT_FINALIZE_UPGRADE RAFT_GET_LOG_EXTENT RAFT_PROMOTE_BY_FORCE RAFT_READ_LOG RAFT_REJOIN \
    RAFT_REMOVE_PEER RAFT_SET_MAINTENANCE RAFT_SET_PREFERRED_LEADERS RAFT_SET_STANDBYS RAFT_TRANSFER_LEADER READ_COMMIT_LOG \
    REGISTER_BROKER REGISTER_TOPIC_IN_NAMESRV RELEASE_GROUP REMOVE_COLD_DATA_FLOW_CTR_CONFIG RESTORE_MESSAGES RESUME_CHECK_HALF_MESSAGE \
    SKIP_MESSAGE SYNC_KV_CONFIG TRIGGER_LITE_DISPATCH UNREGISTER_BROKER UPDATE_AND_GET_GROUP_FORBIDDEN UPDATE_BROKER_CONFIG \
    UPDATE_COLD_DATA_FLOW_CTR_CONFIG UPDATE_DRAIN UPDATE_MIGRATION UPDATE_NAMESRV_CONFIG UPDATE_QUOTA WIPE_WRITE_PERM_OF_BROKER";

/// The requests of clients, and those that create a topic or a group.
const FOR_CLIENTS: &str = "\
    ACK_MESSAGE ANNOUNCE_SESSIONS BATCH_ACK_MESSAGE CHANGE_MESSAGE_INVISIBLETIME CHECK_CLIENT_CONFIG CHECK_TRANSACTION_STATE \
    CONSUMER_SEND_MSG_BACK END_TRANSACTION HEART_BEAT INVOKE_BROKER_TO_GET_CONSUMER_STATUS LITE_PULL_MESSAGE LOCK_BATCH_MQ NOTIFICATION \
    PEEK_MESSAGE POLLING_INFO POP_MESSAGE PULL_MESSAGE PUSH_REPLY_MESSAGE_TO_CLIENT RECALL_MESSAGE RELAY_TO_SESSION RELEASE_LOG \
    SEARCH_OFFSET_BY_TIMESTAMP SEND_BATCH_MESSAGE SEND_MESSAGE SEND_MESSAGE_V2 SEND_REPLY_MESSAGE SEND_REPLY_MESSAGE_V2 \
    SET_MESSAGE_REQUEST_MODE SYNC_LITE_SUBSCRIPTION UNLOCK_BATCH_MQ UNREGISTER_CLIENT UPDATE_AND_CREATE_STATIC_TOPIC \
    UPDATE_AND_CREATE_SUBSCRIPTIONGROUP UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST UPDATE_AND_CREATE_TOPIC UPDATE_AND_CREATE_TOPIC_LIST \
    UPDATE_CONSUMER_OFFSET";

const READS: [&str; 7] = ["GET_", "FIND_", "QUERY_", "VIEW_", "LIST_", "PREVIEW_", "EXPLAIN_"];

/// Returns `None` for a code that nobody has classified.
fn is_protected(code: RequestCode) -> Option<bool> {
    let is_in = |list: &str| list.split_whitespace().any(|name| name == code.name());
    let is_open = is_in(FOR_CLIENTS) || READS.iter().any(|verb| code.name().starts_with(verb));
    is_in(FOR_TRUSTED).then_some(true).or(is_open.then_some(false))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn a_stranger_gets_only_the_open_requests_on_every_port() {
    let site = Site::start(&[]).await;
    site.mqadmin_on(OUTSIDE, "updateNamesrvConfig -k brokerEnrollmentSeconds -v 0").exits(0, "success");
    let leader = site.leader().await;
    let gateway = Peer::new(&site.gateway);
    let behind_gateway = wait("a route at the gateway", async || {
        let route = gateway.try_call(route_lookup(GROUP)).await.ok()?;
        let mut route: quorate_protocol::remoting::body::TopicRouteData = route.json().ok()?;
        route.broker_datas.pop()?.broker_addrs.remove(&0)
    })
    .await;
    let vip = format!("{}:{}", site.replicas[leader].address.ip(), site.replicas[leader].address.port() - 2);
    let brokers = [site.address(leader), site.address((leader + 1) % 3), vip, behind_gateway];
    let (mut wrong, mut rejected) = (Vec::new(), std::collections::BTreeSet::new());
    for address in brokers.into_iter().chain([site.namesrv_addr(), site.gateway.clone()]) {
        let peer = Peer::new(&address);
        for code in RequestCode::ALL {
            let response = peer.call(Command::request(*code)).await;
            let remark = response.remark.as_deref().unwrap_or_default();
            if response.code == ResponseCode::RequestCodeNotSupported.number() {
                continue;
            }
            let is_rejected =
                remark.starts_with(PROTECTED) && remark.contains(&format!("add {} to", site.net().host()));
            rejected.extend(is_rejected.then_some(code.name()));
            if is_protected(*code) != Some(is_rejected) {
                wrong.push(format!(
                    "{code} at {address}: classified as {:?}, but {}: {remark}",
                    is_protected(*code),
                    response.code
                ));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert_eq!(rejected, FOR_TRUSTED.split_whitespace().collect());
}
