"""Uses the console as an operator does. Every test also fails on a script error or a request to another origin."""

import os
import re
import shutil
import unittest
from contextlib import ExitStack
from pathlib import Path

from cluster import TIMEOUT_S, Cluster, quorate
from harness.servers import Process, free_ports
from playwright.sync_api import Browser, Locator, expect, sync_playwright

SCREENSHOTS = Path("target/screenshots")
CHROMIUM_FLAGS = ["--disable-gpu", "--disable-quic", "--disable-background-networking", "--disable-component-update"]
MARKUP = '<img/src=x/onerror=alert(1)><script>alert(2)</script><b>"&amp;'

expect.set_options(timeout=TIMEOUT_S * 1000)


class ConsoleTest(unittest.TestCase):
    """One browser and one cluster per class, and one page per test."""

    up_arguments: tuple[str, ...] = ("--replicas", "1")
    locale = "en-US"
    browser: Browser
    cluster: Cluster

    @classmethod
    def setUpClass(cls) -> None:
        cleanup = ExitStack()
        cls.addClassCleanup(cleanup.close)
        chromium = os.environ.get("CHROMIUM") or shutil.which("chromium")
        if not chromium:
            raise RuntimeError("chromium is not on PATH; install it or set CHROMIUM")
        cls.cluster = Cluster(cleanup, *cls.up_arguments)
        cls.browser = cleanup.enter_context(sync_playwright()).chromium.launch(executable_path=chromium, args=CHROMIUM_FLAGS)
        cleanup.callback(cls.browser.close)

    def setUp(self) -> None:
        self.page = self.browser.new_page(viewport={"width": 1280, "height": 720}, locale=self.locale)
        self.page.set_default_timeout(TIMEOUT_S * 1000)
        self.addCleanup(self.page.close)
        self.origin = self.cluster.url
        self.faults: list[str] = []
        self.requests: list[str] = []
        self.page.on("pageerror", lambda error: self.faults.append(str(error)))
        self.page.on("dialog", lambda dialog: self.faults.append(f"alert: {dialog.message}"))
        self.page.on("console", lambda line: self.faults.append(line.text) if "Content Security Policy" in line.text else None)
        self.page.on("request", lambda request: self.requests.append(request.url))

    def tearDown(self) -> None:
        self.screenshot(f"{self.id().rsplit('.', 1)[-1]}-end")
        self.assertEqual(self.faults, [])
        self.assertEqual([url for url in self.requests if not url.startswith((self.origin, "data:"))], [])

    def start_console(self, namesrv: str, port: int) -> Process:
        """Starts a console of its own, and uses it instead of the one in `quorate up`."""
        console = quorate(self.cluster.directory, "console", "-n", namesrv, "--listen", f"127.0.0.1:{port}")
        self.addCleanup(console.stop)
        self.origin = console.prints(r"console is at (\S+/)")
        return console

    def open(self, path: str) -> None:
        self.page.goto(f"{self.origin}#/{path}")

    def screenshot(self, name: str) -> None:
        self.page.screenshot(path=SCREENSHOTS / f"{name}.png")

    def click(self, name: str, role: str = "button") -> None:
        self.page.locator("dialog, main, nav").filter(visible=True).get_by_role(role, name=name, exact=True).last.click()  # type: ignore[arg-type]

    def sees(self, text: str) -> None:
        expect(self.page.get_by_text(text).first).to_be_visible()

    def sign_in(self, user: str, password: str) -> None:
        self.page.get_by_label("User name").fill(user)
        self.page.get_by_label("Password").fill(password)
        self.page.keyboard.press("Enter")

    def rows(self) -> Locator:
        return self.page.locator("tbody tr")

    def figure(self, label: str) -> Locator:
        return self.page.locator(f".tiles dt:text-is('{label}') + dd")


class Failover(ConsoleTest):
    up_arguments = ()

    def test_a_leader_dies_and_its_successor_appears(self) -> None:
        self.start_console(self.cluster.namesrv, free_ports())
        self.open("cluster")
        leader = self.rows().filter(has=self.page.get_by_text("Leader", exact=True)).locator("td:first-child")
        events = self.page.get_by_role("region", name="Events")
        expect(self.figure("Reachable replicas")).to_have_text("3 of 3")
        self.screenshot("cluster")
        first = leader.inner_text()
        with self.cluster.without(first):
            expect(events).to_contain_text(f"{first} of broker-a is unreachable")
            expect(events).to_contain_text(re.compile(rf"(?!{first})n\d leads broker-a in term \d+"))
            expect(leader).to_have_text(re.compile(rf"(?!{first})n\d"))
            self.screenshot("failover")
        expect(events).to_contain_text(f"{first} of broker-a is reachable")

        follower = self.rows().filter(has_text="Follower").locator("td:first-child").last.inner_text()
        self.click("Transfer leadership")
        self.page.get_by_label("New leader").select_option(follower)
        self.screenshot("transfer")
        self.click("Transfer")
        self.sees(f"Transferred leadership of broker-a to {follower}")
        expect(leader).to_have_text(follower)


class Operations(ConsoleTest):
    def test_a_topic_is_created_and_a_message_is_sent_and_found(self) -> None:
        self.open("topics")
        self.click("Create topic")
        self.page.keyboard.type("not valid\n")
        expect(self.page.get_by_role("dialog").get_by_role("alert")).to_contain_text("illegal characters")
        self.screenshot("create-topic")
        self.page.get_by_label("Name", exact=True).fill("orders")
        self.click("Create")
        self.cluster.wait_for_route("orders")
        self.click("orders", "link")
        self.click("Send message")
        self.page.get_by_label("Keys").fill("order-42")
        self.page.get_by_label("Body").fill('{"order": 42}')
        self.click("Send")
        message_id = self.page.locator(".toast", has_text="Sent ").inner_text().split()[1]
        expect(self.figure("Stored messages")).to_have_text("1")
        expect(self.page.locator(".legend", has_text="Sent")).not_to_have_text("Sent 0")
        self.screenshot("topic")

        for number in range(60):
            self.cluster.send("orders", f"filler {number}".encode(), number % 4)
        self.click("Browse messages", "link")
        self.sees("1–50 of 61")
        self.screenshot("messages")
        self.click("Next")
        expect(self.rows().last).to_contain_text("order-42")
        for label, value in [("Key", "order-42"), ("Message ID", message_id)]:
            self.page.get_by_label("Search by").select_option(label=label)
            self.page.get_by_role("textbox", name=label, exact=True).fill(value)
            self.click("Search")
            expect(self.rows()).to_have_count(1)
        self.page.reload()
        self.rows().get_by_role("button").press("Enter")
        expect(self.page.get_by_role("dialog").locator("pre")).to_have_text('{"order": 42}')
        self.page.keyboard.press("Escape")
        expect(self.rows().get_by_role("button")).to_be_focused()
        self.page.get_by_label("Search by").select_option(label="Time")
        self.page.get_by_label("Before").fill("2020-01-01T00:00")
        self.click("Search")
        self.sees("No messages found")

    def test_markup_stays_text(self) -> None:
        self.cluster.create_topics(["markup"])
        body = MARKUP + "x" * 2000 + "the end"
        self.cluster.send("markup", b"\xff\x00\xfe")
        self.cluster.send("markup", body.encode(), 0, TAGS=MARKUP, KEYS=MARKUP, **{MARKUP: MARKUP})
        self.open("messages?topic=markup")
        expect(self.rows().first.get_by_text(MARKUP)).to_have_count(3)
        expect(self.rows().last).to_contain_text("(binary)")
        self.rows().first.get_by_role("button").click()
        self.click("Load more")
        dialog = self.page.get_by_role("dialog")
        expect(dialog.locator("pre")).to_have_text(body)
        expect(dialog.get_by_text(MARKUP, exact=True)).to_have_count(4)
        expect(self.page.locator(":is(main, dialog) :is(img, script, b)")).to_have_count(0)
        self.screenshot("message")
        self.open(f"topic?name={MARKUP.replace('&', '%26')}")
        expect(self.page.get_by_role("heading", level=1)).to_have_text(MARKUP)
        expect(self.page.get_by_role("alert")).to_contain_text(MARKUP)

    def test_a_group_is_reset_only_after_confirmation(self) -> None:
        self.cluster.create_topics(["invoices"], queues=1)
        for _ in range(5):
            self.cluster.send("invoices", b"invoice")
        self.cluster.commit("billing", "invoices", 3)
        self.open("groups")
        expect(self.rows().filter(has_text="billing").locator("td").nth(2)).to_have_text("2")
        self.screenshot("groups")
        self.click("billing", "link")
        for answer, offset in [("Cancel", 3), ("Reset", 0)]:
            self.click("Reset offsets")
            self.page.get_by_label("Continue at").select_option("earliest")
            expect(self.figure("Messages repeated")).to_have_text("3")
            self.screenshot("reset")
            self.click(answer)
            expect(self.page.get_by_role("dialog")).to_have_count(0)
            expect(self.figure("Lag")).to_have_text(str(5 - offset))
            self.assertEqual(self.cluster.committed("billing", "invoices"), offset)

    def test_dead_letters_are_redelivered(self) -> None:
        self.cluster.create_topics(["parcels"])
        self.cluster.commit("shipping", "parcels", 0)
        for body in [b"first", b"second"]:
            self.cluster.dead_letter("shipping", self.cluster.send("parcels", body))
        self.open("dead-letters")
        self.click("shipping", "link")
        self.rows().filter(has_text="first").get_by_role("button", name="Redeliver").click()
        self.click("Redeliver")
        expect(self.rows().filter(has_text="first")).to_contain_text("Redelivered")
        self.screenshot("dead-letters")
        self.click("Redeliver all")
        self.click("Redeliver")
        self.sees("Redelivered 1 message, skipped 1")
        self.open("dead-letters")
        expect(self.rows().first.locator("td")).to_contain_text(["shipping", "0", "2"])

    def test_the_theme_follows_the_system_and_can_be_switched(self) -> None:
        self.page.emulate_media(color_scheme="dark")
        self.open("cluster")
        self.sees("Master")
        expect(self.page.locator("body")).to_have_css("background-color", "rgb(15, 18, 24)")
        self.screenshot("dark")
        self.page.get_by_role("button", name="Switch theme").click()
        self.page.reload()
        expect(self.page.locator("body")).to_have_css("background-color", "rgb(245, 246, 249)")
        self.page.set_viewport_size({"width": 400, "height": 800})
        self.sees("Master")
        self.assertEqual(self.page.evaluate("document.documentElement.scrollWidth"), 400)


class EmptyAndFailing(ConsoleTest):
    def test_empty_pages_say_so(self) -> None:
        for path, text in [
            ("topics", "No topics"),
            ("groups", "No consumer groups"),
            ("group?name=absent", "No offsets"),
            ("messages", "Choose a topic"),
            ("dead-letters", "No groups with dead letters"),
            ("dead-letters?name=absent", "No dead letters"),
            ("pending", "Nothing is pending"),
            ("quotas", "No quotas"),
            ("users", "No users"),
            ("topic?name=absent", "Not found"),
            ("constructor", "Page not found"),
        ]:
            self.open(path)
            self.sees(text)
            self.screenshot(f"empty-{re.sub('[?=]', '-', path)}")

    def test_the_page_reports_an_outage_and_recovers(self) -> None:
        port = free_ports()
        lonely_port = port + 1
        store = f"kvConfigPath={self.cluster.directory}/kv.json"
        lonely = quorate(self.cluster.directory, "namesrv", "bindAddress=127.0.0.1", f"listenPort={lonely_port}", store)
        self.addCleanup(lonely.stop)
        lonely.prints("(boot success)")
        console = self.start_console(f"127.0.0.1:{lonely_port}", port)
        self.open("cluster")
        self.sees("no broker is registered")
        console.stop()
        console = self.start_console(self.cluster.namesrv, port)
        self.sees("Master")
        console.stop()
        expect(self.page.get_by_role("alert")).to_contain_text(re.compile("Connection lost.*Showing data from"))
        self.screenshot("outage")
        self.start_console(self.cluster.namesrv, port)
        expect(self.page.get_by_role("alert")).to_have_count(0)


class ManyTopics(ConsoleTest):
    def test_ten_thousand_topics_are_paged_and_searched_on_the_server(self) -> None:
        self.cluster.create_topics([f"topic-{number:05}" for number in range(10_000)])
        self.cluster.send("topic-07777", b"x")
        self.open("topics")
        self.sees("1–50 of 10,000")
        expect(self.rows()).to_have_count(50)
        self.screenshot("topics")
        self.click("Next")
        expect(self.rows().first).to_contain_text("topic-00050")
        self.click("Messages")
        expect(self.rows().first).to_contain_text("topic-07777")
        self.page.keyboard.press("/")
        self.page.keyboard.type("0999")
        expect(self.rows()).to_have_count(11)
        self.page.reload()
        expect(self.rows()).to_have_count(11)
        paths = {url.split("/api/")[1].split("?")[0] for url in self.requests if "/api/" in url}
        self.assertEqual(paths, {"session", "topics"})


class Secured(ConsoleTest):
    up_arguments = ("--replicas", "1", "--secure")

    def test_users_sign_in_and_see_only_what_they_may(self) -> None:
        cluster = ("-c", "DefaultCluster")
        self.cluster.create_topics(["mine"])
        self.cluster.mqadmin("createUser", *cluster, "-u", "alice", "-p", "alice-secret")
        self.cluster.mqadmin("createAcl", *cluster, "-s", "User:alice", "-r", "Topic:mine", "-a", "Get,Pub", "-d", "Allow")
        credentials = (self.cluster.data / "security/admin.yml").read_text()
        self.open("users")
        self.sign_in("admin", "wrong")
        self.sees("wrong user name or password")
        self.screenshot("sign-in")
        self.sign_in("admin", re.findall(r"secretKey: (\S+)", credentials)[0])
        expect(self.rows().filter(has_text="alice")).to_contain_text("Topic:mine")
        self.assertEqual(self.page.evaluate("document.cookie"), "")
        self.screenshot("users")

        self.page.get_by_role("button", name="Sign out").click()
        self.sign_in("alice", "alice-secret")
        self.sees("Permission denied")
        expect(self.rows()).to_have_count(0)
        self.click("Cluster", "link")
        self.sees("Your account cannot see the cluster")
        self.click("Topics", "link")
        self.page.get_by_label("Open a topic by name").fill("mine")
        self.screenshot("denied")
        self.click("Open")
        expect(self.figure("Queues")).to_have_text("4")
        self.cluster.mqadmin("deleteUser", *cluster, "-u", "alice")
        self.sees("Sign in to Quorate")
