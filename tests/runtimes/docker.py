"""Builds both images, and runs compose.yaml, the Testcontainers example, and the usual files and commands for apache/rocketmq under stock clients."""

import re
import shutil
import subprocess
from pathlib import Path

import load
from harness.runtimes import SCRIPTS, Machine, Site, attempt, checked, export
from harness.servers import wait_for
from pages import PAGES, Section

HOME = "/home/rocketmq"
BOOTED = "boot success"
PROXY_BOOTED = "rocketmq-proxy startup successfully"


class Setup(Machine):
    def __init__(self, site: Site, executable: Path) -> None:
        self.build = f"docker build {export(site, 'current', executable)}"
        super().__init__(site, "docker", 20, "docker", "/share/current")
        self.await_boot()
        self.pid = site.find("sleep infinity")
        self.enter = site.enter(self.pid)

    def await_output(self, command: str, expected: str, count: int = 1) -> None:
        wait_for(f"{expected!r} from {command}", lambda: self.attempt(f"exec 2>&1; {command}").stdout.count(expected) >= count)

    def start(self, name: str, options: str, command: str, line: str = BOOTED, count: int = 1) -> None:
        self.run(f"docker run --detach --name {name} --network rocketmq {options} quorate-rocketmq {command}")
        self.await_output(f"docker logs {name}", line, count)

    def remove(self, *names: str) -> None:
        for name in names:
            assert self.run(f"docker stop --time 60 {name} > /dev/null; docker wait {name}") == "0\n", f"{name} did not shut down cleanly"
            self.run(f"docker rm {name}")

    def clients(self, mqadmin: str, namesrv: str = "127.0.0.1:9876") -> load.Load:
        """Starts the clients on the host, where they use the published ports."""
        self.run(f"{mqadmin} updateTopic -c DefaultCluster -t Orders -r 2 -w 2\n{load.setup(mqadmin)}")
        self.await_output(f"{mqadmin} topicRoute -t Orders", "writeQueueNums")
        return load.Load(self.site, self.enter, namesrv, "127.0.0.1:8081")


def compose(host: Setup) -> None:
    build, up, send = Section("installation", "Docker Compose").command("docker build").splitlines()
    host.run(build.replace("docker build", host.build))
    assert "Usage: quorate" in host.run("docker run --rm quorate")
    assert "SEND_OK" in host.run(f"{up}; {send}")
    command = up.removesuffix(" up --wait")
    mqadmin = f"{command} exec gateway mqadmin"
    clients = host.clients(mqadmin)
    for stop in ("kill", "stop"):
        [leader] = re.findall(r"(broker\d):10911", host.run(f"{mqadmin} health -g broker-a --wait"))
        host.run(f"{command} {stop} {leader}")
        clients.await_progress()
        host.run(up)
    # The containers are new, and can have each other's addresses.
    host.run(f"{command} down; {up}")
    clients.finish()
    assert "BODY: hi" in host.run(f"{mqadmin} consumeMessage -t Hello")
    host.run(f"{command} down --volumes")


def junit_example(host: Setup) -> None:
    """The manual's test with Testcontainers, which starts the default image."""
    section, project = Section("integrations", "Testcontainers"), host.site.directory / "testcontainers"
    shutil.copytree(PAGES / "examples/testcontainers", project, ignore=shutil.ignore_patterns("target"))
    source = " ".join(word for file in project.rglob("*.java") for word in file.read_text().split())
    assert section.java and all(" ".join(excerpt.split()) in source for excerpt in section.java), "the page differs from the example"
    build, test = section.command("docker build").splitlines()
    host.run(build.replace("docker build", host.build))
    maven = [*test.replace("docs/examples/testcontainers", str(project)).split(), "--batch-mode"]
    # The site has no uplink. This selects no test, and downloads what Maven needs to run one.
    subprocess.run([*maven, "--quiet", "-Dgroups=none"], check=True)
    # Ryuk, the startup checks and the search for the Docker host would each pull an image.
    environment = [f"DOCKER_HOST=unix:///proc/{host.pid}/root/run/docker.sock", "TESTCONTAINERS_RYUK_DISABLED=true",
                   "TESTCONTAINERS_CHECKS_DISABLE=true", "TESTCONTAINERS_HOST_OVERRIDE=127.0.0.1"]
    printed = checked(test, attempt([*host.enter, "env", *environment, *maven, "--offline", f"-DargLine=-Duser.home={project}"]))
    assert "Tests run: 1, Failures: 0, Errors: 0, Skipped: 0" in printed, printed
    assert not host.run("docker ps --all --quiet --filter label=org.testcontainers"), "the test has left a container"


def rocketmq_compose(host: Setup) -> None:
    host.run(Section("rocketmq-image", "The image that replaces apache/rocketmq").command("docker build").replace("docker build", host.build))
    shutil.copy(SCRIPTS / "rocketmq-compose.yaml", host.site.share / "current/compose.yaml")
    host.run("cat > broker.conf; docker compose up --detach", "brokerName=mounted\nmappedFileSizeCommitLog=33554432\n")
    mqadmin = "docker compose exec broker sh mqadmin"
    host.await_output("docker compose logs proxy", PROXY_BOOTED)
    host.run(f"{mqadmin} health -g mounted --wait; {mqadmin} sendMessage -t Hello -p hi")
    host.await_output(f"{mqadmin} consumeMessage -t Hello -n proxy:8080", "BODY: hi")
    clients = host.clients(mqadmin)
    host.run("docker compose up --detach --force-recreate broker")
    clients.finish()
    assert host.run(f"docker compose exec broker stat -c %u {HOME}/store/commitlog/{'0' * 20}") == "3000\n"
    assert host.run(f"docker compose exec broker grep -c '{BOOTED}' {HOME}/logs/rocketmqlogs/broker.log") == "2\n"
    host.run("docker compose down")


def rocketmq_quick_start(host: Setup) -> None:
    """The broker serves the proxy's ports itself. It opens the store that the Compose file has left."""
    host.run("docker network create rocketmq")
    host.start("rmqnamesrv", "-p 9876:9876", "sh mqnamesrv")
    config = f"{HOME}/rocketmq-5.3.2/conf/broker.conf"
    options = f"-p 8080:8080 -p 8081:8081 -e NAMESRV_ADDR=rmqnamesrv:9876 -v rocketmq_store:{HOME}/store -v $PWD/broker.conf:{config}"
    for command in (f"sh mqbroker --enable-proxy -c {config}", f"broker --enable-proxy -c {config}", "sh mqproxy -pm local"):
        host.start("rmqbroker", options, command, PROXY_BOOTED)
        assert PROXY_BOOTED in host.run(f"docker exec rmqbroker tail -n 10 {HOME}/logs/rocketmqlogs/proxy.log")
        host.await_output("docker exec rmqnamesrv sh mqadmin consumeMessage -t Hello -n rmqbroker:8080", "BODY: hi")
        if command.startswith("sh mqbroker"):
            host.clients("docker exec rmqbroker sh mqadmin", "127.0.0.1:8080").finish()
        host.remove("rmqbroker")
    host.remove("rmqnamesrv")


def roles(host: Setup) -> None:
    for options, command in [("", "nameserver"), ("-e NODE_ROLE=nameserver", "")]:
        host.start("namesrv", options, command)
        host.remove("namesrv")


def store_of_another_user(host: Setup) -> None:
    """Docker creates a missing directory for root."""
    result = host.attempt(f"docker run --rm -v $PWD/store:{HOME}/store quorate-rocketmq sh mqbroker 2>&1")
    assert result.returncode != 0 and re.search(r"chown .*3000", result.stdout), result.stdout
    host.run(Section("rocketmq-image", "The image that replaces apache/rocketmq").command("chown"))
    host.start("broker", f"-v $PWD/store:{HOME}/store", "sh mqbroker")
    host.remove("broker")


def testcontainers(host: Setup) -> None:
    """The steps of a Testcontainers module: all servers run in one container, and the broker advertises its mapped port."""
    host.start("server", "-p 9876 -p 10911", "sh -c './mqnamesrv & ./mqproxy -n localhost:9876 & ./mqbroker -n localhost:9876; wait'", count=3)
    namesrv, broker = (host.run(f"docker port server {port}").split()[0].split(":")[1] for port in (9876, 10911))
    for key, value in [("brokerIP1", "127.0.0.1"), ("listenPort", broker), ("brokerPermission", 6)]:
        host.run(f"docker exec server ./mqadmin updateBrokerConfig -b localhost:10911 -k {key} -v {value}")
    mqadmin = f"NAMESRV_ADDR=127.0.0.1:{namesrv} build/src/quorate mqadmin"
    host.await_output(f"{mqadmin} sendMessage -t Hello -p hi", "SEND_OK")
    host.await_output(f"{mqadmin} consumeMessage -t Hello", "BODY: hi")
    # The container ends with the last server, and takes that command with it.
    host.run("docker exec server sh -ec 'sh mqshutdown proxy; sh mqshutdown broker'; docker exec --detach server sh mqshutdown namesrv")
    assert host.run("docker wait server") == "0\n"


PROCEDURES = [compose, junit_example, rocketmq_compose, rocketmq_quick_start, roles, store_of_another_user, testcontainers]
