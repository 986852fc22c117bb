//! The servers of one script, with their files and directories.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;

use quorate_base::env::Disk;
use tempfile::TempDir;

use super::client::USER;
use super::script::Setup;
use super::server::{Server, executable};
use crate::harness::{GROUP, SMALL_INDEXES, broker_port, free_port, port_with_room};

pub(super) const SEGMENT_BYTES: usize = 128 << 10;
/// Deletions and uploads follow within a step. Heartbeats are rare, because their interval is also their timeout.
const SETTINGS: &str = "cleanResourceInterval=500 tieredStoreDeleteFileInterval=1500 archiveIntervalMs=500 \
    raftHeartbeatIntervalMs=700 raftElectionTimeoutMinMs=1500 raftElectionTimeoutMaxMs=3000 raftLeaveWaitMs=0 \
    raftEntryBytesMax=32768 maxMessageSize=32768 mappedFileSizeTimerLog=65536 cleanFileForciblyEnable=false \
    raftOffsetCommitIntervalMs=2000 reviveQueueNum=1";
const GATEWAY_PORTS: u16 = 64;

pub(super) struct Host {
    pub(super) server: Server,
    pub(super) port: u16,
    pub(super) raft_address: String,
    /// The number in `dLegerSelfId`.
    pub(super) id: u64,
    /// The history of its store.
    pub(super) history: usize,
    pub(super) store: String,
    pub(super) file: String,
    /// Whether a client may have its address in a cached route.
    pub(super) was_routed: bool,
    keys: BTreeMap<String, String>,
}

impl Host {
    /// Applies `key=value` words to the file. An empty value removes the key.
    pub(super) fn edit(&mut self, settings: &str) {
        let pairs = settings.split_whitespace().map(|setting| setting.split_once('=').unwrap());
        self.keys.extend(pairs.map(|(key, value)| (key.into(), value.into())));
        self.keys.retain(|_, value| !value.is_empty());
        let text: String = self.keys.iter().map(|(key, value)| format!("{key}={value}\n")).collect();
        write(&self.file, &text);
    }

    pub(super) fn peer(&self) -> String {
        format!("n{}-{}", self.id, self.raft_address)
    }

    /// Kills the broker and removes its store.
    pub(super) fn wipe(&mut self) {
        self.server.kill();
        Disk::real().remove_folder(Path::new(&self.store)).unwrap();
    }
}

pub(super) struct Site {
    pub(super) setup: Setup,
    pub(super) hosts: Vec<Host>,
    pub(super) namesrv: Server,
    pub(super) gateway: Option<Server>,
    /// The address of the other group in the first host's process.
    pub(super) neighbour: Option<String>,
    /// A loopback address of its own. Hosts stay down for long, and another test could otherwise take their ports.
    ip: Ipv4Addr,
    directory: TempDir,
}

impl Site {
    /// Starts nothing.
    pub(super) fn new(setup: Setup) -> Self {
        let directory = tempfile::tempdir().unwrap();
        for name in ["archive", "tier", "other-archive", "other-tier"] {
            Disk::real().make_folder(&directory.path().join(name)).unwrap();
        }
        let (ip, port) =
            (Ipv4Addr::new(127, fastrand::u8(1..255), fastrand::u8(..), fastrand::u8(1..255)), free_port());
        let mut command = program(directory.path(), "mqnamesrv");
        command
            .args(format!("bindAddress={ip} listenPort={port} {}", authentication(setup)).split_whitespace());
        let namesrv = Server::new("name server", format!("{ip}:{port}"), command);
        let mut site =
            Self { setup, hosts: Vec::new(), namesrv, gateway: None, neighbour: None, ip, directory };
        write(&site.path("admin.yml"), &format!("accessKey: {}\nsecretKey: {}\n", USER.0, USER.1));
        site.gateway = setup.gateway.then(|| site.new_gateway());
        site
    }

    fn new_gateway(&self) -> Server {
        let port = port_with_room(2 + GATEWAY_PORTS);
        let (address, ports) =
            (format!("{}:{port}", self.ip), format!("{}-{}", port + 2, port + 1 + GATEWAY_PORTS));
        let mut command = program(self.directory.path(), "quorate");
        command.args(["gateway", "-n", &self.namesrv.address, "--listen", &address, "--ports", &ports]);
        command.args(["--leader-wait-ms", "2000"]);
        if self.setup.secure {
            command.args(["--credentials-file", &self.path("admin.yml")]);
        }
        Server::new("gateway", address, command)
    }

    pub(super) fn path(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    pub(super) fn mqadmin(&self, line: &str) -> Command {
        let mut command = program(self.directory.path(), "mqadmin");
        command
            .args(line.split_whitespace())
            .args(["--output", "json"])
            .env("NAMESRV_ADDR", &self.namesrv.address);
        command.envs(self.setup.secure.then(|| ("QUORATE_CREDENTIALS_FILE", self.path("admin.yml"))));
        command
    }

    /// Adds a host whose file is that of a master.
    pub(super) fn add_host(&mut self, history: usize) -> usize {
        let index = self.hosts.len();
        let neighbour =
            (index == 0 && self.setup.neighbour).then(|| self.new_host("neighbour", history, None));
        let neighbours_file = neighbour.map(|mut host| {
            let peer = host.peer();
            host.edit(&format!("brokerName=broker-b enableDLegerCommitLog=true dLegerGroup=broker-b dLegerSelfId=n0 dLegerPeers={peer}"));
            self.neighbour = Some(host.server.address);
            host.file
        });
        self.hosts.push(self.new_host(&format!("host{index}"), history, neighbours_file));
        index
    }

    fn new_host(&self, name: &str, history: usize, second_file: Option<String>) -> Host {
        let (ip, port, store, file) =
            (self.ip, broker_port(), self.path(name), self.path(&format!("{name}.conf")));
        let mut command = program(self.directory.path(), "mqbroker");
        command.args(["-c", &file]).args(second_file.iter().flat_map(|file| ["-c", file]));
        let mut settings = format!(
            "deleteWhen={} {SETTINGS} {SMALL_INDEXES} {} mappedFileSizeCommitLog={SEGMENT_BYTES} brokerName={GROUP} namesrvAddr={} \
             brokerIP1={ip} bindAddress={ip} listenPort={port} storePathRootDir={store}",
            Vec::from_iter((0..24).map(|hour| format!("{hour:02}"))).join(";"),
            authentication(self.setup),
            self.namesrv.address
        );
        if self.setup.secure {
            settings += " authorizationEnabled=true clusterSecret=secret-of-the-replicas";
        }
        let (server, raft_address) =
            (Server::new(name, format!("{ip}:{port}"), command), format!("{ip}:{}", free_port()));
        let mut host = Host {
            server,
            port,
            raft_address,
            id: 0,
            history,
            store,
            file,
            was_routed: false,
            keys: BTreeMap::new(),
        };
        host.edit(&settings);
        host
    }

    /// Adds a host with a copy of production's file, in which it is the only member.
    pub(super) fn add_replica(&mut self, history: usize) -> usize {
        let host = self.add_host(history);
        self.correct_file(host);
        self.list_peers(&[host]);
        host
    }

    /// Gives a replica production's retention, tier and archive.
    pub(super) fn correct_file(&mut self, host: usize) {
        let mut settings = format!(
            "enableDLegerCommitLog=true dLegerGroup={GROUP} fileReservedTime=72 tieredStoreFileReservedTime=720"
        );
        if self.setup.tier {
            settings += &format!(
                " fileReservedTime=0 tieredStorageLevel=NOT_IN_DISK tieredStoreFilePath={}",
                self.path("tier")
            );
        }
        if self.setup.archive {
            settings += &format!(" archiveUrl={}", self.path("archive"));
        }
        self.hosts[host].edit(&settings);
    }

    /// Writes the members into each other's files.
    pub(super) fn list_peers(&mut self, members: &[usize]) {
        let peers = Vec::from_iter(members.iter().map(|host| self.hosts[*host].peer())).join(";");
        for host in members {
            let host = &mut self.hosts[*host];
            host.edit(&format!("dLegerSelfId=n{} dLegerPeers={peers}", host.id));
        }
    }

    pub(super) fn hosts_of(&self, history: usize) -> Vec<usize> {
        (0..self.hosts.len()).filter(|host| self.hosts[*host].history == history).collect()
    }

    pub(super) fn running(&mut self) -> Vec<usize> {
        (0..self.hosts.len()).filter(|host| self.hosts[*host].server.is_running()).collect()
    }

    /// Returns a title and the log of each server.
    pub(super) fn logs(&self) -> Vec<(String, String)> {
        let servers = self.hosts.iter().map(|host| &host.server).chain([&self.namesrv]).chain(&self.gateway);
        servers.map(|server| (format!("{} at {}", server.name, server.address), server.log())).collect()
    }
}

fn program(home: &Path, name: &str) -> Command {
    let mut command = Command::new(executable(name));
    command.env_clear().env("HOME", home).env("TZ", "UTC").current_dir(home);
    command
}

fn authentication(setup: Setup) -> String {
    let (name, password) = USER;
    let user = format!(r#"initAuthenticationUser={{"username":"{name}","password":"{password}"}}"#);
    let inner =
        r#"innerClientAuthenticationCredentials={"accessKey":"cluster","secretKey":"secret-of-the-servers"}"#;
    if setup.secure { format!("authenticationEnabled=true {user} {inner}") } else { String::new() }
}

fn write(path: &str, text: &str) {
    Disk::real().replace_without_backup(Path::new(path), text.as_bytes()).unwrap();
}
