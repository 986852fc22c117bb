//! The broker's commands on one Telemetry stream, and the replies that it waits for. Source: RocketMQ `GrpcClientChannel`.

use std::collections::HashMap;

use bytes::Bytes;
use quorate_base::message::Record;
use quorate_grpc::pb::telemetry_command::Command;
use quorate_grpc::pb::{self, Code};
use quorate_protocol::remoting::body::{ConsumeMessageDirectlyResult, ConsumeResult};
use quorate_protocol::remoting::json;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::message;
use super::transaction::TransactionId;
use crate::clients::sessions::{Delivery, SessionCommand};
use crate::error::Error;

#[derive(Debug, Default)]
pub(super) struct Commands {
    /// By nonce.
    pending: HashMap<String, Pending>,
    count: u64,
}

#[derive(Debug)]
struct Pending {
    result: oneshot::Sender<Result<Bytes, Error>>,
    is_verification: bool,
    sent: Instant,
}

impl Commands {
    /// Returns the command to write to the stream, unless its sender has given up or it is invalid.
    pub(super) async fn begin(&mut self, Delivery { command, result }: Delivery) -> Option<Command> {
        self.pending.retain(|_, pending| !pending.result.is_closed());
        if result.is_closed() {
            return None;
        }
        self.count += 1;
        let nonce = self.count.to_string();
        let encoded = encode(command, nonce.clone()).await;
        match &encoded {
            // These have no reply. A producer responds with an EndTransaction call, if at all.
            Ok(Command::RecoverOrphanedTransactionCommand(_) | Command::NotifyUnsubscribeLiteCommand(_)) => {
                drop(result.send(Ok(Bytes::new())))
            }
            Ok(command) => {
                let is_verification = matches!(command, Command::VerifyMessageCommand(_));
                self.pending.insert(nonce, Pending { result, is_verification, sent: Instant::now() });
            }
            Err(error) => drop(result.send(Err(Error::System(error.to_string())))),
        }
        encoded.ok()
    }

    /// Completes the command that a client replies to. Other messages are ignored.
    pub(super) fn finish(&mut self, status: Option<pb::Status>, reply: Command) {
        let (nonce, stack) = match reply {
            Command::ThreadStackTrace(reply) => (reply.nonce, reply.thread_stack_trace),
            Command::VerifyMessageResult(reply) => (reply.nonce, None),
            _ => return,
        };
        let Some(Pending { result, is_verification, sent }) = self.pending.remove(&nonce) else { return };
        let status = status.unwrap_or_default();
        let consumed = |consume_result| {
            Bytes::from(json::to_vec(&ConsumeMessageDirectlyResult {
                auto_commit: true,
                consume_result,
                order: false,
                remark: None,
                spent_time_mills: i64::try_from(sent.elapsed().as_millis()).unwrap_or(i64::MAX),
            }))
        };
        let _ = result.send(match (status.code(), is_verification) {
            (Code::Ok, false) => Ok(stack.unwrap_or_default().into()),
            (Code::Ok, true) => Ok(consumed(ConsumeResult::Success)),
            (Code::FailedToConsumeMessage, true) => Ok(consumed(ConsumeResult::Later)),
            (code, _) => {
                let reply = format!("the gRPC client replied with {} {}", code.as_str_name(), status.message);
                Err(Error::System(reply.trim_end().to_owned()))
            }
        });
    }
}

async fn encode(command: SessionCommand, nonce: String) -> Result<Command, Error> {
    Ok(match command {
        SessionCommand::CheckTransaction { broker_name, record } => {
            let transaction_id = transaction_id(&broker_name, &record)?;
            let message = message::of_records(vec![record]).await?.pop();
            Command::RecoverOrphanedTransactionCommand(pb::RecoverOrphanedTransactionCommand {
                message,
                transaction_id,
            })
        }
        SessionCommand::UnsubscribeLite { name } => {
            Command::NotifyUnsubscribeLiteCommand(pb::NotifyUnsubscribeLiteCommand { lite_topic: name })
        }
        SessionCommand::ThreadStack => {
            Command::PrintThreadStackTraceCommand(pb::PrintThreadStackTraceCommand { nonce })
        }
        SessionCommand::ConsumeDirectly { record } => {
            let message = message::of_records(vec![record]).await?.pop();
            Command::VerifyMessageCommand(pb::VerifyMessageCommand { nonce, message })
        }
    })
}

fn transaction_id(broker_name: &str, record: &[u8]) -> Result<String, Error> {
    let record = Record::decode(record).map_err(|error| Error::System(error.to_string()))?;
    let (queue_offset, commit_log_offset) =
        (record.queue_offset.0.cast_signed(), record.physical_offset.0.cast_signed());
    Ok(TransactionId { broker_name, queue_offset, commit_log_offset }.to_string())
}
