//! `mqadmin`: Apache RocketMQ's command names, flags and columns, plus `--output json`, exit codes and commands for Raft
//! groups. `table.rs` lists the commands. The other files hold their options and print their results.
//!
//! Exit codes: 0 success, 1 a server rejected a request or was unreachable, 2 invalid command line, 3 a dry run of
//! `apply` has found differences.

mod acl;
mod allocate;
mod apply;
mod backup;
mod broker;
mod change;
mod charset;
mod claim;
mod cleanup;
mod cluster;
mod cold_data;
mod completion;
mod connection;
mod consumer_status;
mod create_secrets;
mod dead_letters;
mod drain;
mod effect;
mod explain;
mod export;
mod group;
mod group_config;
mod ha;
mod health;
mod history;
mod hosts;
mod inapplicable;
mod java;
mod json_input;
mod leaders;
mod lite;
mod maintenance;
mod message;
mod message_history;
mod migrate;
mod namesrv;
mod offline;
mod offset;
mod options;
mod order_conf;
mod parser;
mod print;
mod producer;
mod progress;
mod query_cq;
mod quota;
mod raft;
mod record;
mod recover;
mod resend;
mod retention;
mod rolling_restart;
mod run;
mod running_info;
mod send;
mod send_latency;
mod standby;
mod static_topic;
mod stats;
mod sync;
mod table;
#[cfg(test)]
mod tests;
mod tier_check;
mod tier_pins;
mod time;
mod topic;
mod topic_config;
mod trace;
mod transactions;
mod upgrade;
mod user;

pub use run::main;
pub use table::command;
