//! The name server processes.

use std::fs;
use std::process::ExitStatus;
use std::sync::Arc;

use anyhow::Result;

use super::hosts::NAMESRVS;
use super::layout::{Layout, NAMESRV_PORT};
use super::process::Server;
use crate::client::security;
use crate::host::net::{self, Net};

pub(crate) struct Namesrvs {
    pub(super) servers: Vec<Server>,
    layout: Layout,
    net: Arc<Net>,
}

impl Namesrvs {
    pub(super) fn new(layout: Layout, net: Arc<Net>) -> Self {
        let servers = (0..NAMESRVS).map(|id| Server::new(&layout.folder, format!("s{id}"))).collect();
        Self { servers, layout, net }
    }

    pub(crate) async fn start(&self, namesrv: usize) -> Result<()> {
        let (server, options) = (&self.servers[namesrv], &self.layout.options);
        let home = self.layout.folder.join(&server.name);
        fs::create_dir_all(&home)?;
        let host = self.layout.hosts().namesrvs().start + namesrv;
        let mut command = self.net.command(host, options.programs.join("mqnamesrv"));
        command.env("HOME", home).envs(options.known_bad_variable());
        command.args([format!("bindAddress={}", net::address(host)), format!("listenPort={NAMESRV_PORT}")]);
        server.start(command.arg(self.layout.trusted_addresses()).args(security::namesrv_settings())).await
    }

    pub(crate) fn is_running(&self, namesrv: usize) -> bool {
        self.servers[namesrv].pid().is_some()
    }

    pub(crate) fn kill(&self, namesrv: usize) {
        self.servers[namesrv].kill();
    }

    pub(crate) fn take_exit(&self, namesrv: usize) -> Option<ExitStatus> {
        self.servers[namesrv].take_exit()
    }
}
