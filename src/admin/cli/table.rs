//! The command table. The parser, the help texts and the completion scripts are built from it.

use anyhow::Result;
use clap::{ArgMatches, FromArgMatches};

use super::offline::{convert, promote, restore};
use super::parser::{self, Row, Running, Subject};
use super::recover::{join_group, restore_group, restore_topic};
use super::{
    acl, allocate, apply, backup, broker, claim, cleanup, cluster, cold_data, completion, connection,
    consumer_status, create_secrets, dead_letters, drain, explain, export, group, group_config, ha, health,
    history, hosts, leaders, lite, maintenance, message, message_history, migrate, namesrv, offset,
    order_conf, print, producer, query_cq, quota, raft, retention, rolling_restart, send, send_latency,
    standby, static_topic, stats, sync, tier_pins, topic, topic_config, trace, transactions, upgrade, user,
};
use crate::client::Session;
use crate::program::Output;

/// A row is a command's summary, its name, and the method of its options type that runs it.
macro_rules! commands {
    ($($heading:literal { $(#[doc = $about:literal] $name:ident => $module:ident::$options:ident::$run:ident,)+ })+) => {
        pub(super) static SUBJECTS: &[Subject] = &[$(Subject {
            heading: $heading,
            rows: &[$(Row {
                name: stringify!($name),
                about: $about,
                add_options: <$module::$options as clap::Args>::augment_args,
                start: {
                    fn start<'a>(matches: &ArgMatches, session: &'a Session, out: &'a mut Output<'_>) -> Result<Running<'a>> {
                        Ok(Box::pin($module::$options::from_arg_matches(matches)?.$run(session, out)))
                    }
                    start
                },
            }),+],
        }),+];
    };
}

commands! {
    "Topic commands" {
        /// Create or update a topic
        updateTopic => topic_config::UpdateTopic::run,
        /// Create or update the topics listed in a JSON file
        updateTopicList => topic_config::UpdateTopicList::run,
        /// Update the read and write permissions of a topic
        updateTopicPerm => topic_config::UpdateTopicPerm::run,
        /// Create a static topic, or add logical queues to it
        updateStaticTopic => static_topic::UpdateStaticTopic::run,
        /// Delete a topic from brokers and name servers
        deleteTopic => topic_config::DeleteTopic::run,
        /// Hide the messages of a topic, or those stored before a time, without erasing them from disk
        purgeTopic => history::PurgeTopic::run,
        /// List topics
        topicList => topic::TopicList::run,
        /// Show the route of a topic: its brokers and queues
        topicRoute => topic::TopicRoute::run,
        /// Show the minimum and maximum offset of each queue of a topic
        topicStatus => topic::TopicStatus::run,
        /// Show the number of messages and the local and tiered size of topics
        topicSize => history::ShowTopicSize::run,
        /// List the clusters that host a topic
        topicClusterList => topic::TopicClusterList::run,
        /// Show, set or delete the queue layout of an ordered topic on the name servers
        updateOrderConf => order_conf::UpdateOrderConf::run,
    }
    "Manifest commands" {
        /// Bring topics, consumer groups, users, ACLs and quotas to the state of a YAML file
        apply => apply::Apply::run,
        /// Print the topics, consumer groups, users, ACLs and quotas as a YAML file for apply
        export => apply::Export::run,
    }
    "Health and status commands" {
        /// Check that all broker groups are available and fully replicated; can wait until they are
        health => health::Health::run,
        /// Find problems with quorum, versions, clocks, disks, limits, settings and subscriptions
        doctor => health::Doctor::run,
        /// List clusters and brokers
        clusterList => cluster::ClusterList::run,
        /// Show the runtime statistics of brokers
        brokerStatus => broker::BrokerStatus::run,
        /// Show the master-slave replication status
        haStatus => ha::HaStatus::run,
        /// Show the throughput and lag of all topics and consumer groups
        statsAll => stats::StatsAll::run,
    }
    "Raft commands" {
        /// Show the role, term and replication progress of Raft replicas
        raftStatus => raft::RaftStatusOf::run,
        /// Transfer the leadership of a Raft group to another replica
        transferLeader => raft::TransferLeader::run,
        /// Set the replicas or zones that should lead a Raft group
        setPreferredLeaders => leaders::SetPreferredLeaders::run,
        /// Spread the leaders of all Raft groups evenly over hosts or zones
        balanceLeaders => leaders::BalanceLeaders::run,
        /// Add hosts, and move a share of the replicas and leaders onto them
        addHost => hosts::AddHost::run,
        /// Replace a host that has failed or lost its disk, at the same or another address
        replaceHost => hosts::ReplaceHost::run,
        /// Move all replicas of a host to the other hosts
        retireHost => hosts::RetireHost::run,
        /// Add a replica to a Raft group
        addPeer => raft::AddPeer::run,
        /// Remove a replica from a Raft group
        removePeer => raft::RemovePeer::run,
        /// Readmit a replica that lost its data to its Raft group
        rejoin => raft::Rejoin::run,
        /// Raise the feature level of a Raft group after all replicas are upgraded; rules out a rollback
        finalizeUpgrade => upgrade::FinalizeUpgrade::run,
    }
    "Backup and recovery commands" {
        /// Copy the logs of the running Raft groups to a directory or a bucket, or verify such a copy
        backup => backup::Backup::run,
        /// List the pins that keep objects of a group's tier for backups and restored groups
        listTierPins => tier_pins::ListTierPins::run,
        /// Delete such a pin before it expires
        deleteTierPin => tier_pins::DeleteTierPin::run,
        /// Create a store from a backup or an archive, as of any point in it
        restore => restore::RestoreStore::run,
        /// Copy one topic from a backup or an archive into the running cluster
        restoreTopic => restore_topic::RestoreTopic::run,
        /// Replace a Raft group by its backup, with the replica on this host as the first member
        restoreGroup => restore_group::RestoreGroup::run,
        /// Add the replica on this host to a restored, promoted or converted group, and set its old store aside
        joinGroup => join_group::JoinGroup::run,
        /// Move a Raft group to its standbys, or start a new group from one replica after a disaster
        promoteStandby => standby::PromoteStandby::run,
        /// Make a Raft group or a master the owner of its brokerName, in place of every other group of that name
        claimName => claim::ClaimName::run,
        /// Make the name servers forget a retired group, so that its name is free
        forgetGroup => claim::ForgetGroup::run,
    }
    "Broker group commands" {
        /// Move a running Apache RocketMQ or Quorate broker into a Raft group, with its messages, offsets and clients
        migrate => migrate::Migrate::run,
        /// Copy the topics, consumer groups, users, ACLs, quotas and shared settings of one broker group to another
        syncGroup => sync::SyncGroup::run,
        /// Move the producers of a broker group to the others, and show or wait until it can be stopped
        drainGroup => drain::DrainGroup::run,
    }
    "Maintenance commands" {
        /// Check that the cluster stays available if all servers on a host stop now
        canStop => maintenance::CanStop::run,
        /// Restart all hosts with a given command, one at a time, while the cluster stays healthy
        rollingRestart => rolling_restart::RollingRestart::run,
        /// Move leaders and readers away from the Raft replicas on a host
        startMaintenance => maintenance::StartMaintenance::run,
        /// Let the Raft replicas on a host lead and serve readers again
        endMaintenance => maintenance::OnHost::end_maintenance,
        /// List the Raft replicas that are in maintenance
        listMaintenance => maintenance::ListMaintenance::run,
    }
    "Consumer group commands" {
        /// Create or update a consumer group
        updateSubGroup => group_config::UpdateSubGroup::run,
        /// Create or update the consumer groups listed in a JSON file
        updateSubGroupList => group_config::UpdateSubGroupList::run,
        /// Delete a consumer group; with -c, also delete its retry and dead-letter topics
        deleteSubGroup => group_config::DeleteSubGroup::run,
        /// Show the configuration of a consumer group
        getConsumerConfig => group_config::GetConsumerConfig::run,
        /// Stop the deliveries of one topic to a consumer group, without errors in its consumers
        pauseGroup => explain::GroupOnTopic::pause,
        /// Continue the deliveries that pauseGroup has stopped
        resumeGroup => explain::GroupOnTopic::resume,
        /// Set whether a consumer group pulls or pops a topic
        setConsumeMode => group_config::SetConsumeMode::run,
    }
    "Offset and dead-letter commands" {
        /// Show the offsets and lag of consumer groups
        consumerProgress => group::ConsumerProgress::run,
        /// Show why a consumer group lags in each queue, and which message blocks it
        explainLag => explain::ExplainLag::run,
        /// Move a consumer group past the message that blocks a queue, or make that a dead letter
        skipMessage => explain::SkipMessage::run,
        /// Show the offsets and lag of all consumer groups on one broker
        brokerConsumeStats => stats::BrokerConsumeStats::run,
        /// Move the offsets of a consumer group to a point in time
        resetOffsetByTime => offset::ResetOffsetByTime::run,
        /// Move the offsets of a consumer group to the end of a topic
        skipAccumulatedMessage => offset::SkipAccumulatedMessage::run,
        /// Copy the offsets of one consumer group to another
        cloneGroupOffset => offset::CloneGroupOffset::run,
        /// List the dead letters of a consumer group
        listDeadLetters => dead_letters::ListDeadLetters::run,
        /// Deliver dead letters to their consumer group again
        redeliverDeadLetters => dead_letters::RedeliverDeadLetters::run,
    }
    "Transaction commands" {
        /// List the open transactions
        listTransactions => transactions::ListTransactions::run,
        /// Commit open transactions in place of their producer
        commitTransaction => transactions::Decide::commit,
        /// Roll back open transactions in place of their producer
        rollbackTransaction => transactions::Decide::roll_back,
        /// Stop checking open transactions, and record them as given up
        discardTransaction => transactions::Decide::discard,
    }
    "Lite topic commands" {
        /// Show the number of light queues and lite subscriptions of brokers
        getBrokerLiteInfo => lite::GetBrokerLiteInfo::run,
        /// Show the expiration, the number of lite topics and the consumer groups of a parent topic
        getParentTopicInfo => lite::Parent::run,
        /// Show the offsets and subscribers of a lite topic
        getLiteTopicInfo => lite::GetLiteTopicInfo::run,
        /// Show the lite topics that a client subscribes to
        getLiteClientInfo => lite::GetLiteClientInfo::run,
        /// Show the lite topics in which a consumer group lags most
        getLiteGroupInfo => lite::GetLiteGroupInfo::run,
        /// Make the brokers look for undelivered messages in the lite topics of a consumer group
        triggerLiteDispatch => lite::TriggerLiteDispatch::run,
    }
    "Client commands" {
        /// List the connected clients and subscriptions of a consumer group
        consumerConnection => connection::ConsumerConnection::run,
        /// Show the internal state of the clients of a consumer group
        consumerStatus => consumer_status::ConsumerStatus::run,
        /// Show how the queues of a topic would be assigned to a list of consumers
        allocateMQ => allocate::AllocateMq::run,
        /// List the connected clients of a producer group
        producerConnection => connection::ProducerConnection::run,
        /// List all producers that are connected to a broker
        producer => producer::Producer::run,
    }
    "Message commands" {
        /// Send a message
        sendMessage => send::SendMessage::run,
        /// Read messages from a topic, broker group or queue without committing offsets
        consumeMessage => print::ConsumeMessage::run,
        /// Print the messages of a topic
        printMsg => print::PrintMsg::run,
        /// Print the messages of one queue, or count them by tag
        printMsgByQueue => print::PrintMsgByQueue::run,
        /// Find messages by offset message ID or unique message ID
        queryMsgById => message::QueryMsgById::run,
        /// Find messages by key
        queryMsgByKey => message::QueryMsgByKey::run,
        /// Find a message by the unique ID that its producer assigned
        queryMsgByUniqueKey => message::QueryMsgByUniqueKey::run,
        /// Find a message by its queue and offset
        queryMsgByOffset => message::QueryMsgByOffset::run,
        /// Show what became of a message, and its state in each consumer group
        messageHistory => message_history::ShowMessageHistory::run,
        /// Show the trace of a message: who sent it and who consumed it
        queryMsgTraceById => trace::QueryMsgTraceById::run,
        /// Show ConsumeQueue entries
        queryCq => query_cq::QueryCq::run,
    }
    "Broker commands" {
        /// Show the broker configuration
        getBrokerConfig => broker::GetBrokerConfig::run,
        /// Update a broker configuration key
        updateBrokerConfig => broker::UpdateBrokerConfig::run,
        /// Make the retention settings in the members' files those of a restored or promoted Raft group
        acceptRetention => retention::AcceptRetention::run,
        /// Delete ConsumeQueues whose messages have all expired
        cleanExpiredCQ => cleanup::Scope::expired_queues,
        /// Delete the ConsumeQueues of topics that no longer exist
        cleanUnusedTopic => cleanup::Scope::unused_topics,
        /// Delete expired CommitLog files now
        deleteExpiredCommitLog => cleanup::Scope::expired_log,
        /// Delete the undelivered messages that keep retention from deleting the oldest CommitLog file
        discardPending => retention::DiscardPending::run,
        /// Let retention delete the messages that a consumer group has not read
        releaseGroup => retention::ReleaseGroup::run,
        /// Show the messages that were given up, with their groups, offsets and causes
        listLosses => retention::ListLosses::run,
    }
    "Name server commands" {
        /// Show the name server configuration
        getNamesrvConfig => namesrv::GetNamesrvConfig::run,
        /// Update a name server configuration key
        updateNamesrvConfig => namesrv::UpdateNamesrvConfig::run,
        /// Set a key in the name servers' key-value store
        updateKvConfig => namesrv::UpdateKvConfig::run,
        /// Delete a key from the name servers' key-value store
        deleteKvConfig => namesrv::DeleteKvConfig::run,
        /// Revoke write permission for all topics of a broker group on the name servers
        wipeWritePerm => namesrv::WritePerm::wipe,
        /// Restore write permission for all topics of a broker group on the name servers
        addWritePerm => namesrv::WritePerm::add,
    }
    "User and ACL commands" {
        /// Create the certificates, secrets and security settings of all hosts, or change them
        createSecrets => create_secrets::CreateSecrets::run,
        /// Create a user
        createUser => user::CreateUser::run,
        /// Change the password, type or status of a user
        updateUser => user::UpdateUser::run,
        /// Delete a user and its ACL
        deleteUser => user::DeleteUser::run,
        /// Show a user
        getUser => user::GetUser::run,
        /// List users
        listUser => user::ListUser::run,
        /// Copy users from one broker to another
        copyUser => user::CopyUser::run,
        /// Allow or deny a user actions on resources
        createAcl => acl::PutAcl::create,
        /// Replace the entries of a user's ACL for the given resources
        updateAcl => acl::PutAcl::update,
        /// Delete a user's ACL, or its entries for the given resources
        deleteAcl => acl::DeleteAcl::run,
        /// Show a user's ACL
        getAcl => acl::GetAcl::run,
        /// List ACLs
        listAcl => acl::ListAcl::run,
        /// Copy ACLs from one broker to another
        copyAcl => acl::CopyAcl::run,
    }
    "Quota commands" {
        /// Limit the send or consume rate of a user, topic or consumer group
        updateQuota => quota::UpdateQuota::run,
        /// List quotas, and who is throttled
        listQuota => quota::ListQuota::run,
        /// Delete the quota of a user, topic or consumer group
        deleteQuota => quota::DeleteQuota::run,
        /// Show the cold-read thresholds of brokers
        getColdDataFlowCtrInfo => cold_data::GetColdDataFlowCtrInfo::run,
        /// Set the cold-read threshold of a consumer group; applies if coldDataFlowControlEnable is true
        updateColdDataFlowCtrGroupConfig => cold_data::UpdateColdDataFlowCtrGroupConfig::run,
        /// Remove the cold-read threshold of a consumer group
        removeColdDataFlowCtrGroupConfig => cold_data::RemoveColdDataFlowCtrGroupConfig::run,
    }
    "Latency test commands" {
        /// Send test messages to a topic and show their latency
        checkMsgSendRT => send_latency::CheckMsgSendRt::run,
        /// Send test messages to every broker group repeatedly and show their average latency
        clusterRT => send_latency::ClusterRt::run,
        /// Send test messages to one broker group and show each result
        sendMsgStatus => send_latency::SendMsgStatus::run,
    }
    "Export commands" {
        /// Export topics and consumer groups to a JSON file
        exportMetadata => export::ExportMetadata::run,
        /// Export the size and main settings of a cluster to a JSON file
        exportConfigs => export::ExportConfigs::run,
        /// Export the throughput, disk usage and client versions of a cluster to a JSON file
        exportMetrics => export::ExportMetrics::run,
    }
    "Offline store commands" {
        /// Verify the store of a stopped broker and report which brokers can open it
        checkStore => convert::CheckStore::run,
        /// Convert an Apache RocketMQ DLedger store to the standard store format
        convertDledger => convert::ConvertDledger::run,
        /// Create the store of a new Raft group's first member from an existing store
        promoteToRaft => promote::PromoteToRaft::run,
    }
    "Shell commands" {
        /// Print a shell completion script for mqadmin
        completion => completion::Completion::run,
    }
}

/// The commands that contact no server, and therefore read no credentials.
pub(super) const OFFLINE: [&str; 5] =
    ["checkStore", "convertDledger", "promoteToRaft", "restore", "completion"];

/// Returns the commands and options of `mqadmin`.
pub fn command() -> clap::Command {
    parser::build(SUBJECTS)
}

// Defined here, because the command is both a row of the table and its reader.
impl completion::Completion {
    async fn run(self, _: &Session, out: &mut Output<'_>) -> Result<()> {
        self.print(command(), out)
    }
}
