//! The web console of `quorate up`. It runs in this process, starts last and always listens on loopback, so it takes no
//! port from the cluster and exposes nothing to other machines.

use std::sync::Arc;

use anyhow::Result;

use super::options::{DEFAULT_NAMESRV_PORT, Options};
use super::plan::Plan;
use crate::chaos::Journal;
use crate::console::{Console, DEFAULT_PORT, Settings, listen_locally};

/// Starts the console. It uses the TLS settings of the cluster, but no credentials.
pub(super) async fn start(options: &Options, plan: &Plan, journal: Option<Arc<Journal>>) -> Result<Console> {
    // As for the gateway, any other fixed port could belong to the next `quorate up`.
    let default = if options.namesrv_port() == DEFAULT_NAMESRV_PORT { DEFAULT_PORT } else { 0 };
    let listener = listen_locally(options.console_port.unwrap_or(default)).await?;
    let port = listener.local_addr()?.port();
    if let Some(wanted) = options.console_port.filter(|wanted| ![0, port].contains(wanted)) {
        plan.say(&format!("port {wanted} is not available; the console uses port {port}"))?;
    }
    Console::start(listener, &plan.session(&plan.namesrv), Settings::with_journal(journal))
}

/// Returns its line of the startup report.
pub(super) fn report(console: &Console) -> String {
    format!("  console      {}\n", console.url())
}
