"""Draws an old source from a seed, and gives it its history. The same seed gives its twin the same."""

import random
import shutil
import signal
from collections.abc import Callable
from dataclasses import dataclass, field

from applications import COMMIT, PENDING_LEVEL, PENDING_MS, ROLLBACK, UNKNOWN, Applications
from harness.servers import wait_for
from servers import Site, Source

# One of each line, and those that change a request or a setting that `migrate` reads. The empty one is the peer kit's own.
RELEASES = ["4.5.0", "4.5.2", "4.6.1", "4.7.1", "4.8.0", "4.9.0", "4.9.3", "4.9.7", "5.0.0", "5.1.4", "5.2.0", "5.3.3", "5.4.0", "", "5.5.1"]
KIT_RELEASE = "5.5.0"
TIER = ["messageStorePlugIn=org.apache.rocketmq.tieredstore.TieredMessageStore", "tieredStoreGroupCommit=false",
        "tieredBackendServiceProvider=org.apache.rocketmq.tieredstore.provider.PosixFileSegment", "tieredStorageLevel=NOT_IN_DISK",
        "tieredStoreFilePath=STORE/tier"]
# The first release, the chance, and the settings.
TRAITS = {
    "slow transactions": ("4.5.0", 0.4, ["transactionTimeOut=600000"]),
    "own delay levels": ("4.5.0", 0.3, ["messageDelayLevel=2s 4s 10s 1m"]),
    "fixed topics": ("4.5.0", 0.3, ["autoCreateTopicEnable=false", "autoCreateSubscriptionGroup=false"]),
    "long retention": ("4.5.0", 0.3, ["fileReservedTime=720", "cleanFileForciblyEnable=false"]),
    "fsync": ("4.5.0", 0.15, ["flushDiskType=SYNC_FLUSH"]),
    "write buffers": ("4.5.0", 0.15, ["transientStorePoolEnable=true"]),
    "queue extensions": ("4.5.0", 0.15, ["enableConsumeQueueExt=true", "enablePropertyFilter=true", "enableCalcFilterBitMap=true"]),
    "slow consumers are disabled": ("4.5.0", 0.15, ["disableConsumeIfConsumerReadSlowly=true"]),
    "a vendor's key": ("4.5.0", 0.15, ["vendorQuota=3"]),
    "light queues": ("4.9.3", 0.3, ["enableLmq=true", "enableMultiDispatch=true"]),
    "retry topics V2": ("5.2.0", 0.3, ["enableRetryTopicV2=true"]),
    "queues in RocksDB": ("5.3.3", 0.2, ["storeType=defaultRocksDB"]),
    "metadata in RocksDB": ("5.3.3", 0.3, ["configManagerVersion=v2"]),
    "a tier": ("5.5.0", 0.3, TIER),
    "a deployed configuration": ("4.5.0", 0.5, []),
    "an offset beyond the end": ("4.5.0", 0.5, []),
    "a lost queue": ("4.5.0", 0.35, []),
    "an expired segment": ("4.5.0", 0.35, []),
}
# These need files that DLedger and RocksDB do not have, or a store that they do not support.
OF_PLAIN_STORES = {"a lost queue", "an expired segment", "write buffers", "a tier", "queues in RocksDB", "light queues"}
PHASES = ["FOLLOWING", "RELAYING", "CUTTING", "DONE"]
EVENTS = ["kill the source", "restart the source", "kill the leader", "transfer the leadership"]
GROUPS = ["current", "slow", "abandoned"]
LIGHT_QUEUE, LIGHT_GROUP = "%LMQ%session", "%LMQ%reader"


@dataclass(frozen=True)
class Drawn:
    seed: int
    release: str
    mode: str = "single-async"
    traits: frozenset[str] = field(default_factory=frozenset)
    event: str = ""
    phase: str = ""

    def since(self, release: str) -> bool:
        return (self.release or KIT_RELEASE) >= release

    def elects(self) -> bool:
        """Returns whether the event makes the source elect another master before the cut."""
        return self.mode in ("dledger3", "controller3") and self.event.endswith("the source") and self.phase != "DONE"

    def source(self) -> Source:
        # The group must adopt these two.
        settings = ["transactionCheckInterval=4000", "transactionCheckMax=1000"]
        return Source(self.mode, self.release, settings=settings + [line for trait in sorted(self.traits) for line in TRAITS[trait][2]])

    def __str__(self) -> str:
        event = [f"{self.event} in {self.phase or 'DONE'}"] if self.event else []
        return "; ".join([f"{self.release or KIT_RELEASE} {self.mode}", *sorted(self.traits), *event])


def draw(seed: int) -> Drawn:
    chance = random.Random(seed)
    release = chance.choice(RELEASES)
    since = Drawn(seed, release).since
    mode = chance.choices(["single-async", "2m-2s-sync", "dledger3", "controller3"], [6, 2, 1.5, 1.5 * since("5.2.0")])[0]
    traits = {trait for trait, (first, share, _) in TRAITS.items() if chance.random() < share and since(first)}
    if mode in ("dledger3", "controller3"):
        traits -= OF_PLAIN_STORES
    if "queues in RocksDB" in traits:
        traits -= {"a lost queue", "a tier", "light queues", "queue extensions"}
    if "a tier" in traits:
        traits = traits - {"a lost queue"} | {"an expired segment"}
    event = chance.choice(EVENTS)
    # A kill loses a write buffer without any migration.
    event = "restart the source" if event == "kill the source" and "write buffers" in traits else event
    return Drawn(seed, release, mode, frozenset(traits), event, chance.choice(PHASES))


class History:
    def __init__(self, drawn: Drawn, site: Site) -> None:
        self.drawn, self.site, self.chance = drawn, site, random.Random(f"history {drawn.seed}")
        self.clients, self.count = Applications(site.master), 0
        self.has_light_queues = "light queues" in drawn.traits
        self.pending: set[str] = set()
        self.rolled_back: set[str] = set()
        self.unfinished: list[Callable[[], object]] = []

    def name(self, kind: str) -> str:
        self.count += 1
        return f"{kind}-{self.count}"

    def send(self, topic: str, count: int, size: int = 0) -> None:
        for _ in range(count):
            self.clients.send(topic, self.chance.randrange(self.clients.queues[topic]), self.name(topic), size)

    def traffic(self, steps: int) -> None:
        clients, chance = self.clients, self.chance
        for _ in range(steps):
            topic = chance.choice(["orders", "events", "audit"])
            match chance.choices(["send", "consume", "transaction", "recreate", "resize", "light"], [6, 5, 2, 0.7, 0.5, 2])[0]:
                case "send":
                    self.send(topic, chance.randint(1, 12), chance.choice([0, 200, 5000]))
                case "consume":
                    clients.await_dispatch()
                    group = chance.choice(GROUPS)
                    for queue in range(clients.queues[topic]):
                        clients.consume(group, topic, queue, 10**9 if group == "current" else chance.randint(1, 4))
                case "transaction":
                    name, outcome = self.name("transaction"), chance.choice([COMMIT, ROLLBACK])
                    clients.begin("pending", name, outcome)(outcome)
                    self.rolled_back |= {name} if outcome == ROLLBACK else set()
                case "recreate":
                    clients.delete_topic("audit")
                    clients.create_topic("audit", chance.randint(1, 3))
                case "resize":
                    clients.create_topic("events", chance.randint(1, 4))
                case "light" if self.has_light_queues:
                    clients.send("orders", 0, self.name("light"), INNER_MULTI_DISPATCH=LIGHT_QUEUE)

    def age(self) -> None:
        clients, traits = self.clients, self.drawn.traits
        for group in [*GROUPS, "new", "retrying", "popping"]:
            clients.create_group(group)
        for topic, queues in {"orders": 2, "events": 3, "audit": 2, "idle": 1, "deleted": 1, "pending": 1, "popped": 1, "retried": 1, "live": 1}.items():
            clients.create_topic(topic, queues)
        for topic in ("orders", "idle", "deleted"):
            self.send(topic, 12)
        clients.await_dispatch()
        clients.consume("slow", "idle", 0, 1)
        self.traffic(12)
        # The log gets a second segment.
        self.send("events", 11, 100_000)
        self.traffic(8)
        clients.delete_topic("deleted")
        if traits & {"a lost queue", "an expired segment"}:
            self.damage_files()
        self.traffic(10)
        clients.await_dispatch()
        if self.has_light_queues:
            clients.consume(LIGHT_GROUP, LIGHT_QUEUE, 0, 1)
        if "an offset beyond the end" in traits:
            clients.commit("abandoned", "orders", 0, clients.end_of("orders", 0) + self.chance.choice([3, 500]))
        if self.drawn.elects():
            # Slaves copy these periodically. Otherwise the twin's next master could have older ones than the source's.
            wait_for("the slaves to copy the topics and offsets", lambda: all(map(self.is_current, self.site.members)))

    def is_current(self, address: str) -> bool:
        site = self.site
        offsets = {key: queues for key, queues in site.offsets(site.master()).items() if key.partition("@")[2] in GROUPS}
        return site.queues(address).items() >= self.clients.queues.items() and site.offsets(address).items() >= offsets.items()

    def damage_files(self) -> None:
        site, traits, master = self.site, self.drawn.traits, self.site.master()
        self.clients.await_dispatch()
        if "a tier" in traits:
            uploaded = site.store(master) / "tier"
            wait_for("the upload", lambda: any(path.stat().st_size >= 12 * 20 for path in uploaded.glob("**/idle/0/CONSUME_QUEUE/*")))

        def damage(address: str) -> None:
            if "a lost queue" in traits:
                shutil.rmtree(site.store(address) / "consumequeue/orders/1", ignore_errors=address != master)
            if "an expired segment" in traits:
                # A slave that connects late starts with the master's newest segment.
                site.first_segment(address).unlink(missing_ok=address != master)

        self.restart(damage)
        self.send("orders", 4)

    def restart(self, meanwhile: Callable[[str], object]) -> None:
        for address in reversed(self.site.members):
            self.site.stop_member(address, signal.SIGTERM)
        for address in self.site.members:
            meanwhile(address)
            self.site.restart_member(address)

    def bounce(self, master: str, meanwhile: Callable[[str], object]) -> None:
        site = self.site
        site.stop_member(master, signal.SIGKILL if self.drawn.event == "kill the source" else signal.SIGTERM)
        meanwhile(master)
        if self.drawn.elects():
            wait_for("an election", lambda: any(site.setting(address, "brokerRole") != "SLAVE" for address in site.members if address != master))
        site.restart_member(master)

    def leave_pending(self) -> None:
        """Starts everything that must outlast the cut."""
        clients = self.clients
        kinds = {"delayed": {"DELAY": PENDING_LEVEL}} | ({"timer": {"TIMER_DELAY_MS": PENDING_MS}} if self.drawn.since("5.1.0") else {})
        for kind, properties in kinds.items():
            clients.send("pending", 0, kind, **properties)
        self.pending |= {*kinds, "retried", "slow"}
        is_patient = "slow transactions" in self.drawn.traits
        # Such an application relies on not being checked while its local transaction runs.
        end = clients.begin("pending", "slow", ROLLBACK if is_patient else UNKNOWN)
        self.unfinished.append(lambda: end(COMMIT))
        if not is_patient:
            clients.begin("pending", "forgotten", UNKNOWN)
            self.unfinished.append(lambda: clients.outcomes.update(forgotten=COMMIT))
            self.pending.add("forgotten")
        clients.send("retried", 0, "retried")
        clients.send("popped", 0, "popped")
        clients.await_dispatch()
        clients.consume("retrying", "retried", 0, fails=True)
        if self.drawn.since("5.1.0"):
            wait_for("a popped message", lambda: clients.pop("popping", "popped"))
            self.pending.add("popped")

    def go_on(self) -> None:
        """What the applications do after the cut."""
        for finish in self.unfinished:
            finish()
        for topic in ("orders", "events", "audit", "idle"):
            self.send(topic, 12)
        if self.has_light_queues:
            self.clients.send("orders", 0, self.name("light"), INNER_MULTI_DISPATCH=LIGHT_QUEUE)
        self.clients.await_dispatch()

    def consume(self, groups: list[str], topics: list[str]) -> None:
        for group in groups:
            for topic in topics:
                for queue in range(self.clients.queues[topic]):
                    self.clients.consume(group, topic, queue)

    def consume_all(self) -> None:
        # A new group would also get the tier's messages, which the operator has given up.
        self.consume([*GROUPS, *["new"] * ("a tier" not in self.drawn.traits)], ["orders", "events", "audit", "idle"])
        if self.has_light_queues:
            self.clients.consume(LIGHT_GROUP, LIGHT_QUEUE, 0)

    def consume_pending(self) -> set[str]:
        """Returns what has not arrived yet."""
        self.consume(["current"], ["pending", "live"])
        self.clients.heartbeat("retrying")
        self.clients.consume("retrying", "%RETRY%retrying", 0)
        if "popped" in self.pending:
            self.clients.received["popping"].update(self.clients.pop("popping", "popped"))
        return self.pending.difference(*self.clients.received.values())
