"""The two sides of a migration. Their addresses are fixed, so each `Site` needs its own network namespace."""

import json
import os
import socket
import ssl
import subprocess
import time
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from applications import server
from harness import remoting
from harness.servers import SMALL_JVM, TIMER_FLUSHES, PeerKit, Servers, free_ports, port_blocks, wait_for

GET_ALL_TOPIC_CONFIG, GET_BROKER_CONFIG, GET_ALL_CONSUMER_OFFSET = 21, 26, 43
REPLICAS = [f"127.0.0.{host}:10911" for host in (11, 12, 13)]
ADMIN, APPLICATION = ("operator", "operator-secret"), ("application", "application-secret")
# Small segments make the log cross segment ends.
SMALL_FILES = ["mappedFileSizeCommitLog=1048576", "mappedFileSizeConsumeQueue=200000", "maxMessageSize=131072", "maxHashSlotNum=10000",
               "maxIndexNum=40000"]
# The long queue timeout keeps a busy machine from failing sends.
SETTINGS = ["brokerClusterName=DefaultCluster", "brokerName=broker-a", *SMALL_FILES, "waitTimeMillsInSendQueue=3000",
            "cleanResourceInterval=2000", "deleteWhen=" + ";".join(f"{hour:02}" for hour in range(24)),
            # Apache RocketMQ records a commit up to 3 s late, so a shorter interval would make it commit some transactions twice.
            "transactionCheckInterval=8000"]
# A debug build on a busy machine must not cause elections of its own.
RAFT = ["raftHeartbeatIntervalMs=500", "raftElectionTimeoutMinMs=2500", "raftElectionTimeoutMaxMs=5000", "raftLeaderWaitMs=8000"]
INNER_CLIENT = "innerClientAuthenticationCredentials=" + json.dumps({"accessKey": ADMIN[0], "secretKey": ADMIN[1]})
ACL_2 = ["authenticationEnabled=true", "authorizationEnabled=true", INNER_CLIENT,
         "initAuthenticationUser=" + json.dumps({"username": ADMIN[0], "password": ADMIN[1]})]
APACHE_PROVIDERS = [f"{what}MetadataProvider=org.apache.rocketmq.auth.{what}.provider.Local{what.title()}MetadataProvider"
                    for what in ("authentication", "authorization")]
PLAIN_ACL = f"""accounts:
  - accessKey: {ADMIN[0]}
    secretKey: {ADMIN[1]}
    admin: true
  - accessKey: {APPLICATION[0]}
    secretKey: {APPLICATION[1]}
    defaultTopicPerm: PUB|SUB
    defaultGroupPerm: PUB|SUB
"""
# The brokers of each mode, under the peer kit's names and in the order of their ports.
MEMBERS = {"single-async": ["broker-a"], "2m-2s-sync": ["broker-a", "broker-a-s"], "quorate": ["SYNC_MASTER", "SLAVE"],
           "dledger3": ["broker-n0", "broker-n1", "broker-n2"], "controller3": ["broker-n0", "broker-n1", "broker-n2"]}


@dataclass(frozen=True)
class Source:
    mode: str
    release: str = ""
    """The peer kit's PEER_RELEASE."""
    acl: int = 0
    """The ACL version, or 0 for none."""
    tls: bool = False
    timer_flushes: str = TIMER_FLUSHES
    """After a kill, Apache RocketMQ repeats the timers since its last flush."""
    delayed_interval_ms: int = 1000
    """The pause between delayed messages. Their deliveries keep the log growing during the cut."""
    settings: Sequence[str] = ()
    """Further settings of Apache RocketMQ alone."""


class Site(Servers):
    """A running source with its name server."""

    def __init__(self, source: Source, programs: Path, directory: Path, cleanup: ExitStack) -> None:
        super().__init__(directory, cleanup)
        self.source, self.programs, self.port = source, programs, free_ports()
        cleanup.callback(port_blocks.insert, 0, self.port)
        self.namesrv = f"127.0.0.1:{self.port}"
        self.members = {f"127.0.0.1:{self.port + 100 + 20 * number}": name for number, name in enumerate(MEMBERS[source.mode])}
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.access = [[], ["aclEnable=true", INNER_CLIENT], ACL_2][source.acl]
        self.tls_client: list[str] = []
        self.tls_server: list[str] = []
        self.write_secrets()
        self.kit = None if source.mode == "quorate" else self.start_apache()
        if not self.kit:
            self.boot("namesrv", programs / "mqnamesrv", "bindAddress=127.0.0.1", f"listenPort={self.port}")
            for number, (address, role) in enumerate(self.members.items()):
                self.start_quorate(role, address, *SETTINGS, f"brokerId={number}", f"brokerRole={role}")
        wait_for("the source to register", lambda: self.master() and set(self.routes().values()) == set(self.members), 300)

    def write_secrets(self) -> None:
        def certificate(name: str, *options: str) -> None:
            subprocess.run(["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "2", "-subj", f"/CN={name}",
                            "-keyout", f"{name}.key", "-out", f"{name}.pem", *options], cwd=self.directory, check=True, capture_output=True)

        if self.source.tls:
            names = ",".join(f"IP:{address.partition(':')[0]}" for address in [self.namesrv, *REPLICAS])
            certificate("ca")
            certificate("server", "-CA", "ca.pem", "-CAkey", "ca.key", "-addext", "basicConstraints=CA:FALSE", "-addext", f"subjectAltName={names}")
            self.tls_client = ["tls.enable=true", "tls.client.authServer=true", f"tls.client.trustCertPath={self.directory}/ca.pem"]
            self.tls_server = [*self.tls_client, "tls.server.mode=enforcing", f"tls.server.certPath={self.directory}/server.pem",
                               f"tls.server.keyPath={self.directory}/server.key"]
        (self.directory / "conf").mkdir()
        (self.directory / "conf/plain_acl.yml").write_text(PLAIN_ACL)
        lines = [f"accessKey: {ADMIN[0]}", f"secretKey: {ADMIN[1]}", *(setting.replace("=", ": ", 1) for setting in self.tls_client)]
        (self.directory / "admin.yml").write_text("\n".join(lines))
        (self.directory / "admin.yml").chmod(0o600)

    def start_apache(self) -> PeerKit:
        settings = [*SETTINGS, "osPageCacheBusyTimeOutMills=3000", self.source.timer_flushes, *self.access,
                    *(APACHE_PROVIDERS if self.source.acl == 2 else []), *self.source.settings,
                    # The spelling of releases up to 4.5.1.
                    *(setting.replace("mapped", "maped") for setting in SMALL_FILES[:2])]
        return PeerKit(self.source.mode, self.port, self.directory, self.cleanup, PEER_RELEASE=self.source.release, PEER_GROUPS="1", PEER_WAIT_S="0",
                       PEER_JAVA_OPTS=" ".join([*SMALL_JVM, *java_options(self.tls_server)]), PEER_BROKER_CONF="\n".join(settings),
                       PEER_BROKER_HEAP="-Xms256m -Xmx512m", PEER_NAMESRV_HEAP="-Xms64m -Xmx256m",
                       PEER_PLAIN_ACL=str(self.directory / "conf/plain_acl.yml") if self.source.acl == 1 else "")

    def start_quorate(self, name: str, address: str, *settings: str) -> None:
        host, _, port = address.partition(":")
        # Linux shares the CPU equally among sessions, and the peer kit gives one to each JVM.
        self.processes[address] = self.boot(
            name, "setsid", "env", f"ROCKETMQ_HOME={self.directory}", self.programs / "mqbroker", "-n", self.namesrv, f"bindAddress={host}",
            f"brokerIP1={host}", f"brokerIP2={host}", f"listenPort={port}", f"storePathRootDir={self.directory}/store-{name}",
            *self.access, *self.tls_server, *settings)

    def replace_name_server(self) -> None:
        if self.kit:
            self.kit.peer("kill-one", "namesrv")
            wait_for("the old name server to free its port", lambda: socket.create_server(("127.0.0.1", self.port)).close() is None)
            self.boot("namesrv", self.programs / "mqnamesrv", "bindAddress=127.0.0.1", f"listenPort={self.port}", *self.tls_server)
            self.admin("health", "-g", "broker-a", "--wait", "60")

    def start_replica(self, address: str, settings: Sequence[str] = SETTINGS) -> None:
        name = f"n{REPLICAS.index(address)}"
        peers = ";".join(f"n{number}-{peer.partition(':')[0]}:10913" for number, peer in enumerate(REPLICAS))
        self.start_quorate(name, address, *settings, "enableDLegerCommitLog=true", "dLegerGroup=broker-a", f"dLegerPeers={peers}", f"dLegerSelfId={name}",
                           "clusterSecret=secret-of-the-new-group", *RAFT)

    def admin_command(self, *arguments: str) -> list[str]:
        credentials = [f"QUORATE_CREDENTIALS_FILE={self.directory}/admin.yml"] if self.source.acl else []
        return ["env", f"NAMESRV_ADDR={self.namesrv}", *credentials, str(self.programs / "mqadmin"), *arguments]

    def admin(self, *arguments: str, check: bool = True) -> str:
        """Runs mqadmin. With `check`, raises OSError if it fails, so that `wait_for` can poll it."""
        started = time.strftime("%T")
        result = subprocess.run(self.admin_command(*arguments), stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=400)
        with (self.directory / "mqadmin.log").open("a") as log:
            log.write(f"{started} mqadmin {' '.join(arguments)}\n{result.stdout}{result.stderr}")
        if check and result.returncode:
            raise OSError(f"mqadmin {' '.join(arguments)} exited with status {result.returncode}: {result.stderr}")
        return result.stdout

    def routes(self) -> dict[str, str]:
        """Returns the registered address of each broker id."""
        with ExitStack() as stack:
            connection = stack.enter_context(remoting.connect(self.port))
            if self.source.tls:
                context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
                context.load_verify_locations(self.directory / "ca.pem")
                connection = stack.enter_context(context.wrap_socket(connection, server_hostname="127.0.0.1"))
            groups = remoting.exchange(connection, remoting.GET_BROKER_CLUSTER_INFO).json()["brokerAddrTable"]
        return dict(groups.get("broker-a", {}).get("brokerAddrs", {}))

    def master(self) -> str:
        return self.routes().get("0", "")

    def setting(self, address: str, key: str) -> str:
        lines = remoting.call(server(address), GET_BROKER_CONFIG).body.decode().splitlines()
        return next(line.partition("=")[2] for line in lines if line.startswith(f"{key}="))

    def offsets(self, address: str) -> dict[str, dict[str, int]]:
        return remoting.call(server(address), GET_ALL_CONSUMER_OFFSET).json()["offsetTable"]

    def queues(self, address: str) -> dict[str, int]:
        topics = remoting.call(server(address), GET_ALL_TOPIC_CONFIG).json()["topicConfigTable"]
        return {name: config["writeQueueNums"] for name, config in topics.items()}

    def store(self, address: str) -> Path:
        return (self.kit.directory if self.kit else self.directory) / f"store-{self.members[address]}"

    def first_segment(self, address: str) -> Path:
        store = self.store(address)
        return next(store.glob("dledger-*/data"), store / "commitlog") / f"{0:020}"

    def stop_member(self, address: str, signal_number: int) -> None:
        """Signals a broker of the source, and waits for its exit."""
        pid = int((self.kit.directory / f"{self.members[address]}.pid").read_text()) if self.kit else self.processes[address].pid
        os.kill(pid, signal_number)
        command_line = Path(f"/proc/{pid}/cmdline")
        wait_for("the source to exit", lambda: not command_line.exists() or not command_line.read_bytes())

    def configuration_file(self, address: str) -> Path:
        assert self.kit
        return self.kit.directory / f"conf/{self.members[address]}.conf"

    def restart_member(self, address: str) -> None:
        assert self.kit
        self.kit.peer("restart", self.members[address])
        output = self.kit.directory / f"{self.members[address]}.out"
        wait_for("the source to restart", lambda: "boot success" in output.read_text(), 300)


def java_options(tls: Sequence[str]) -> list[str]:
    # In its default mode, Apache RocketMQ spends most of its start on generating certificates.
    return [f"-D{setting}" for setting in ([*tls, "tls.test.mode.enable=false"] if tls else ["tls.server.mode=disabled"])]
