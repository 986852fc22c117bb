//! Starts each background task in its scope, counts its CPU time, and waits for it at shutdown.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use quorate_base::env::spawn;
use quorate_replication::{LeaderPermit, Role};
use tokio::task::JoinHandle;
use tokio::task::yield_now;

use super::ledger::Ledger;
use super::shutdown::Shutdown;
use crate::context::Context;
use crate::context::role::becomes;

type Service = Box<dyn Fn(LeaderPermit, Shutdown) -> BoxFuture<'static, ()> + Send + Sync>;

/// When a leader's task runs. It is dropped when that ends. If it returns, it does not run again in the same term.
#[derive(Debug, Clone, Copy)]
pub(crate) enum While {
    /// This broker is the leader or the master.
    Leading,
    /// It leads, and no online migration is unfinished. This is the scope of a task that changes messages or offsets.
    Serving,
}

#[derive(Debug)]
pub(crate) struct Tasks {
    context: Arc<Context>,
    ledger: Arc<Ledger>,
    shutdown: Shutdown,
    running: Vec<JoinHandle<()>>,
}

impl Tasks {
    pub(crate) fn new(context: &Arc<Context>, ledger: &Arc<Ledger>, shutdown: Shutdown) -> Self {
        Self { context: Arc::clone(context), ledger: Arc::clone(ledger), shutdown, running: Vec::new() }
    }

    /// Runs a task in every role, and drops it at shutdown.
    pub(crate) fn always(&mut self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.start(name, "always", dropped_at(self.shutdown.clone(), Box::pin(task)));
    }

    /// Like [`Self::always`], for a task that returns by itself at shutdown.
    pub(crate) fn always_gracefully<F>(&mut self, name: &'static str, task: impl FnOnce(Shutdown) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.start(name, "always", Box::pin(task(self.shutdown.clone())));
    }

    /// Runs a task in each term that this broker leads, and drops it at shutdown.
    pub(crate) fn leader<F>(
        &mut self,
        name: &'static str,
        scope: While,
        task: impl Fn(LeaderPermit) -> F + Send + Sync + 'static,
    ) where
        F: Future<Output = ()> + Send + 'static,
    {
        self.start_led(
            name,
            scope,
            Box::new(move |permit, shutdown| dropped_at(shutdown, Box::pin(task(permit)))),
        );
    }

    /// Like [`Self::leader`], for a task that returns by itself at shutdown.
    pub(crate) fn leader_gracefully<F>(
        &mut self,
        name: &'static str,
        scope: While,
        task: impl Fn(LeaderPermit, Shutdown) -> F + Send + Sync + 'static,
    ) where
        F: Future<Output = ()> + Send + 'static,
    {
        self.start_led(name, scope, Box::new(move |permit, shutdown| Box::pin(task(permit, shutdown))));
    }

    /// Waits until all tasks have ended.
    pub(crate) async fn join(self) {
        for task in self.running {
            let _ = task.await;
        }
    }

    fn start_led(&mut self, name: &'static str, scope: While, service: Service) {
        let (context, shutdown) = (Arc::clone(&self.context), self.shutdown.clone());
        let label = match scope {
            While::Leading => "leading",
            While::Serving => "serving",
        };
        let task = async move {
            match scope {
                While::Leading => while_leading(&context, shutdown, &service).await,
                While::Serving => while_serving(&context, shutdown, &service).await,
            }
        };
        self.start(name, label, Box::pin(task));
    }

    fn start(&mut self, name: &'static str, scope: &'static str, task: BoxFuture<'static, ()>) {
        self.running.push(spawn(self.ledger.open(name, scope).charge(task)));
    }
}

fn dropped_at(mut shutdown: Shutdown, task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
    Box::pin(async move { shutdown.or(task).await.unwrap_or_default() })
}

async fn while_leading(context: &Context, mut shutdown: Shutdown, service: &Service) {
    let mut role = context.role();
    while shutdown.or(becomes(&mut role, Role::is_leader)).await.is_some() {
        let Ok(permit) = context.replication.permit().map(LeaderPermit::for_term) else {
            yield_now().await;
            continue;
        };
        let run = async {
            service(permit, shutdown.clone()).await;
            shutdown.begun().await;
        };
        tokio::select! {
            biased;
            () = becomes(&mut role, |role| *role != Role::Leader(permit.term())) => {}
            () = run => return,
        }
    }
}

async fn while_serving(context: &Context, mut shutdown: Shutdown, service: &Service) {
    while shutdown.or(context.await_migration(|migration| !migration.phase.is_unfinished())).await.is_some() {
        tokio::select! {
            biased;
            _ = context.await_migration(|migration| migration.phase.is_unfinished()) => {}
            () = while_leading(context, shutdown.clone(), service) => return,
        }
    }
}
