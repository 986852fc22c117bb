//! A gateway on a thread of `quorate up`, where the journal sees its traffic.

use std::sync::Arc;

use anyhow::{Context, Result};
use quorate_base::env::{LogFile, log_to_file};
use quorate_gateway::{Embedding, embed};
use tokio::sync::oneshot;

use super::child::Program;
use crate::chaos::Journal;

/// Dropping it stops the gateway.
pub(super) struct Embedded {
    _stop: oneshot::Sender<()>,
    result: oneshot::Receiver<Result<(), String>>,
}

impl Embedded {
    pub(super) fn start(
        Program { name, args, variables, log, .. }: Program,
        journal: Arc<Journal>,
    ) -> Result<Self> {
        log_to_file(LogFile::new(log));
        let ((stop, stopped), (finish, result)) = (oneshot::channel(), oneshot::channel());
        let stopped = Box::pin(async { stopped.await.unwrap_or_default() });
        let embedding = Embedding { args, variables, interceptor: journal, stop: stopped };
        std::thread::Builder::new()
            .name(name)
            .spawn(move || finish.send(embed(embedding)))
            .context("start the gateway")?;
        Ok(Self { _stop: stop, result })
    }

    /// Returns why the gateway has ended.
    pub(super) async fn ended(&mut self) -> String {
        match (&mut self.result).await {
            Ok(Err(error)) => format!("gateway failed: {error}"),
            _ => "gateway has stopped".into(),
        }
    }
}
