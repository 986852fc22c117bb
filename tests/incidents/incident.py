"""Draws incidents, and keeps what their applications have really done."""

import random
import time
from dataclasses import dataclass, field

REMOTING = ("push", "orderly", "batch", "lite-pull", "assign", "broadcasting", "spring", "go")
GRPC = ("grpc-push", "simple", "fifo", "lite")
KINDS = REMOTING + GRPC
POLLING = ("lite-pull", "assign", "simple")
TRUTHS = ("healthy", "slow", "hung", "poisoned", "idle", "misconfigured")
# A slow application needs this long for its backlog.
BACKLOG_S = 200


@dataclass
class Message:
    body: str
    broker: str
    queue: int
    tag: str
    id: str
    sent_at: float = field(default_factory=time.monotonic)


@dataclass
class Incident:
    name: str
    kind: str
    truth: str
    is_ordered: bool
    hangs: bool
    """Whether the listener hangs on a message that it cannot process. Otherwise it fails."""
    queues: int
    threads: int
    batch: int
    filter: str
    namespace: str
    uses_gateway: bool
    has_traffic: bool
    mistake: str
    """What is misconfigured: `disabled`, `subscription` or `broadcast`."""
    messages: dict[str, Message] = field(default_factory=dict)
    seen: dict[str, set[str]] = field(default_factory=lambda: {"got": set(), "done": set(), "failed": set()})
    members: list[str] = field(default_factory=list)

    @classmethod
    def draw(cls, number: int, seed: int) -> Incident:
        """Any 12 successive numbers have every kind, and any 72 every pair of a kind and a truth."""
        dice = random.Random(f"{seed}-{number}")
        kind, truth = KINDS[number % len(KINDS)], TRUTHS[(number + number // len(KINDS) + seed) % len(TRUTHS)]
        if truth == "poisoned" and kind in ("lite-pull", "assign"):
            # Such a consumer has no way to fail one message.
            truth = "healthy"
        is_ordered = kind in ("orderly", "fifo", "lite") or (kind in ("batch", "spring", "go") and dice.random() < 0.6)
        is_ordered &= (kind, truth) != ("spring", "idle")
        # Without order, a consumer that fails everything only fills its retry queue.
        hangs = dice.random() < 0.5 or (truth == "hung" and not is_ordered)
        mistakes = {"broadcasting": ["broadcast"], "push": ["subscription", "disabled"], "orderly": ["subscription"]}
        return cls(
            name=f"i{number}", kind=kind, truth=truth, is_ordered=is_ordered, hangs=hangs and (kind, truth) != ("simple", "poisoned"),
            queues=dice.choice([1, 4, 16] if truth in ("healthy", "slow", "poisoned") else [4, 16]),
            threads=dice.choice([4, 20, 20] + [1] * (truth == "slow")), batch=5 if kind == "batch" else 1,
            filter="*" if kind == "lite" else dice.choice(["*", "A||B"]),
            namespace=dice.choice(["", "", "ns"]) if kind in REMOTING and kind != "spring" else "",
            uses_gateway=dice.random() < 0.5, has_traffic=dice.random() < 0.5, mistake=dice.choice(mistakes.get(kind, ["disabled"])))

    def __str__(self) -> str:
        details = {"ordered": self.is_ordered, "hangs": self.hangs and self.truth in ("hung", "poisoned"), "gateway": self.uses_gateway,
                   "traffic": self.has_traffic, "namespace": self.namespace, self.mistake: self.truth == "misconfigured"}
        words = " ".join(word for word, applies in details.items() if applies)
        return f"{self.name} {self.truth} {self.kind} ({self.queues} queues, {self.threads} threads, filter {self.filter}; {words})"

    @property
    def group(self) -> str:
        return f"{self.namespace}%g-{self.name}".lstrip("%")

    @property
    def topic(self) -> str:
        return f"{self.namespace}%t-{self.name}".lstrip("%")

    @property
    def is_absent(self) -> bool:
        """A push consumer cannot be idle, so it is not started."""
        return self.truth == "idle" and self.kind not in (*POLLING, "spring")

    @property
    def delay_ms(self) -> int:
        return 0 if self.truth != "slow" else 300 if self.kind in POLLING else 2000

    def backlog(self, queues: int) -> int:
        if self.truth != "slow":
            return 8 * queues
        threads = queues if self.kind == "go" and self.is_ordered else min(self.threads, queues if self.is_ordered else self.threads)
        return (1 if self.kind in POLLING else threads * self.batch) * BACKLOG_S * 1000 // self.delay_ms

    def settings(self) -> dict[str, object]:
        trouble = {"hung": ".*", "poisoned": "poison"}.get(self.truth, "none")
        return {"kind": self.kind, "group": f"g-{self.name}", "topic": f"t-{self.name}", "namespace": self.namespace, "filter": self.filter,
                "ordered": self.is_ordered, "threads": self.threads, "batch": self.batch, "queues": self.queues, "delay": self.delay_ms,
                "trouble": trouble, "hangs": self.hangs, "idle": self.truth == "idle"}

    def wants(self, message: Message) -> bool:
        return self.filter == "*" or message.tag in ("A", "B")

    def unfinished(self) -> list[Message]:
        """Returns the valid messages that the application wants and has not processed."""
        return [it for it in list(self.messages.values()) if self.wants(it) and it.body != "poison" and it.body not in self.seen["done"]]
