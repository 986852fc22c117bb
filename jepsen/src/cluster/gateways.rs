//! The gateway processes: one on each client host, or none.

use std::process::ExitStatus;
use std::sync::Arc;

use anyhow::Result;

use super::layout::Layout;
use super::process::Server;
use crate::client::security;
use crate::host::net::Net;

/// Where the clients of a host reach the gateway on that host.
pub(crate) const GATEWAY_ADDRESS: &str = "127.0.0.1:9876";
/// The default gRPC port of that gateway.
pub(crate) const GATEWAY_GRPC_ADDRESS: &str = "127.0.0.1:9877";

pub(crate) struct Gateways {
    pub(super) servers: Vec<Server>,
    layout: Layout,
    net: Arc<Net>,
}

impl Gateways {
    pub(super) fn new(layout: Layout, net: Arc<Net>) -> Self {
        let names = ["g0", "g1"].into_iter().filter(|_| layout.options.gateways);
        let servers = names.map(|name| Server::new(&layout.folder, name.to_owned())).collect();
        Self { servers, layout, net }
    }

    /// Starts the gateways, if the run has any, and waits until they serve.
    pub(crate) async fn start(&self) -> Result<()> {
        let hosts = self.layout.hosts();
        for (server, host) in self.servers.iter().zip([hosts.rust(), hosts.java()]) {
            let mut command = self.net.command(host, self.layout.options.programs.join("quorate"));
            command.env("HOME", self.layout.folder.join(&server.name));
            command.args(["gateway", "-n", &self.layout.namesrv_addresses(), "--listen", GATEWAY_ADDRESS]);
            command.envs(security::admin_variables());
            server.start(&mut command).await?;
        }
        Ok(())
    }

    pub(crate) fn are_running(&self) -> bool {
        !self.servers.is_empty() && self.servers.iter().all(|server| server.pid().is_some())
    }

    pub(crate) fn kill(&self) {
        self.servers.iter().for_each(Server::kill);
    }

    /// Returns the name and exit status of a gateway that exited by itself, once.
    pub(crate) fn take_exit(&self) -> Option<(&str, ExitStatus)> {
        self.servers.iter().find_map(|server| Some((server.name.as_str(), server.take_exit()?)))
    }
}
