"""Changes a cluster through the console's dialogs, and visits every page in Chinese and in a narrow window."""

import json
import re

from playwright.sync_api import Locator, expect
from test_console import MARKUP, ConsoleTest

TRANSACTION_PREPARED = 4


class TaskTest(ConsoleTest):
    def fill(self, label: str, value: str) -> None:
        control = self.page.locator(f"label:has(> span:text-is({json.dumps(label)})) > :is(input, select)").last
        if control.evaluate("control => control.tagName") == "SELECT":
            control.select_option(label=value)
        else:
            control.fill(value)

    def confirm(self, name: str) -> None:
        dialog = self.page.get_by_role("dialog")
        dialog.get_by_role("button", name=name, exact=True).click()
        expect(dialog).to_have_count(0)

    def card(self, name: str) -> Locator:
        return self.page.get_by_role("region", name=name, exact=True)

    def send_pending(self, topic: str) -> None:
        self.cluster.send(topic, b"remind me", KEYS="reminder", TIMER_DELAY_SEC="3600")
        self.cluster.send(topic, b"delay me", DELAY="18")
        self.cluster.send(topic, b"undecided", sys_flag=TRANSACTION_PREPARED, TRAN_MSG="true", PGROUP="payments")


class Tasks(TaskTest):
    def test_a_fifo_topic_and_its_group_are_created_configured_and_deleted(self) -> None:
        self.open("topics")
        self.click("Create topic")
        self.fill("Name", "ledger")
        self.fill("Message type", "FIFO")
        self.confirm("Create")
        self.click("ledger", "link")
        self.click("Configure")
        self.fill("Write queues", "2")
        self.fill("Access", "Read only")
        self.click("Show changes")
        self.sees("writeQueueNums: 8 → 2")
        self.click("Save")
        self.page.get_by_label("overtake").check()
        self.screenshot("configure-topic")
        self.confirm("Save")
        expect(self.card("Configuration").locator("td")).to_have_text(["broker-a", "FIFO", "Read only", "–", "2", "8"])
        self.click("Delete")
        self.page.keyboard.type("ledge\n")
        expect(self.page.locator("dialog input:invalid")).to_be_focused()
        self.screenshot("delete-topic")
        self.page.keyboard.type("r\n")
        self.sees("Deleted ledger")
        self.assertNotIn("ledger", self.cluster.mqadmin("topicList").split())

        self.open("groups")
        self.click("Create consumer group")
        self.fill("Name", "bookkeeper")
        self.fill("Consume in order (FIFO)", "Yes")
        self.confirm("Create")
        self.click("bookkeeper", "link")
        self.click("Configure")
        self.fill("Retries before a dead letter", "3")
        self.screenshot("configure-group")
        self.confirm("Save")
        config = json.loads(self.cluster.mqadmin("getConsumerConfig", "-g", "bookkeeper", "--output", "json"))[0]["config"]
        self.assertEqual((config["consumeMessageOrderly"], config["retryMaxTimes"]), (True, 3))
        self.click("Delete")
        self.page.keyboard.type("bookkeeper\n")
        self.sees("Lag is the number")
        expect(self.page.get_by_role("link", name="bookkeeper")).to_have_count(0)

    def test_a_dead_consumer_differs_from_a_slow_one(self) -> None:
        self.cluster.create_topics(["clicks"], queues=2)
        self.cluster.send("clicks", b"click")
        self.cluster.commit("analytics", "clicks", 0)
        self.open("groups")
        row = self.rows().filter(has_text="analytics")
        expect(row.locator("td")).to_contain_text(["analytics", "clicks", "1", re.compile(r"\d+ s"), "Offline"])
        with self.cluster.consumer("10.0.0.7@1", "analytics", "clicks", [0]), self.cluster.consumer(MARKUP, "analytics", "clicks", [1]):
            expect(row.locator("td").nth(4)).to_have_text("2")
            self.click("analytics", "link")
            readers = self.card("Queues").locator("tbody tr", has_text="clicks").locator("td:nth-child(4)")
            expect(readers).to_have_text(["10.0.0.7@1", MARKUP])
            self.page.set_viewport_size({"width": 1280, "height": 1100})
            self.screenshot("readers")

    def test_messages_are_filtered_and_shown_as_json_hex_and_gbk(self) -> None:
        self.cluster.create_topics(["events"])
        self.cluster.send("events", b'{"id":9007199254740993,"list":[],"text":"a,\\"{"}', TAGS="json")
        self.cluster.send("events", "订单".encode("gbk"), TAGS="legacy")
        self.open("messages?topic=events&tag=legacy")
        self.sees("Matches in messages 1–2 of 2: 1")
        self.rows().get_by_role("button").click()
        body = self.page.get_by_role("dialog").locator("pre")
        expect(body).to_contain_text("00000000 b6 a9 b5 a5")
        self.screenshot("hex")
        self.click("GBK")
        expect(body).to_have_text("订单")
        self.page.keyboard.press("Escape")
        self.fill("Tag", "")
        self.fill("Body contains", "900719")
        self.click("Search")
        self.screenshot("filter")
        self.rows().filter(has_text="json").get_by_role("button").click()
        self.click("JSON")
        self.assertEqual(body.inner_text(), '{\n  "id": 9007199254740993,\n  "list": [],\n  "text": "a,\\"{"\n}')
        self.screenshot("json")

    def test_pending_messages_are_listed_and_found(self) -> None:
        self.cluster.create_topics(["later"])
        self.send_pending("later")
        self.open("pending")
        expect(self.page.locator(".tiles dd")).to_have_text(["1", "1", "1"])
        self.screenshot("pending")
        self.card("Open transactions").get_by_role("button").click()
        expect(self.page.get_by_role("dialog").locator("pre")).to_have_text("undecided")
        self.open("messages?topic=later&key=reminder")
        expect(self.card("Not due yet")).to_contain_text("remind me")

    def test_a_quota_is_set_changed_and_deleted(self) -> None:
        self.open("quotas")
        self.click("Set quota")
        self.fill("Name", "bursts")
        self.fill("Messages sent per second", "1000")
        self.screenshot("set-quota")
        self.confirm("Save")
        expect(self.rows()).to_contain_text("1,000 msg/s")
        self.click("Edit")
        self.fill("Messages sent per second", "")
        self.fill("Bytes consumed per second", "2048")
        self.confirm("Save")
        expect(self.rows().locator("td")).to_contain_text(["bursts", "Topic", "–", "2 KiB/s"])
        self.click("Delete")
        self.confirm("Delete")
        self.sees("No quotas")


class Users(TaskTest):
    up_arguments = ("--replicas", "1", "--secure")

    def test_a_user_is_created_permitted_disabled_and_deleted(self) -> None:
        credentials = (self.cluster.data / "security/admin.yml").read_text()
        self.open("users")
        self.sign_in("admin", re.findall(r"secretKey: (\S+)", credentials)[0])
        self.click("Create user")
        self.fill("Name", "carol")
        self.fill("Password", "carol-secret")
        self.confirm("Create")
        row = self.rows().filter(has_text="carol")
        row.get_by_role("button", name="Add permission").click()
        self.fill("Resource name", "orders*")
        self.page.get_by_label("Pub (send)").check()
        self.fill("Source addresses", "10.0.0.0/8")
        self.screenshot("grant")
        self.confirm("Add")
        expect(row).to_contain_text("Allow Topic:orders* Pub from 10.0.0.0/8")
        row.get_by_role("button", name="Edit").click()
        self.fill("Status", "Disabled")
        self.confirm("Save")
        expect(row).to_contain_text("Disabled")
        self.screenshot("edit-users")
        row.get_by_role("button", name="Remove").click()
        self.confirm("Remove")
        expect(row).to_contain_text("None")
        row.get_by_role("button", name="Delete").click()
        self.page.keyboard.type("carol\n")
        expect(row).to_have_count(0)


class Maintenance(TaskTest):
    up_arguments = ()

    def test_a_replica_enters_maintenance_and_the_group_is_drained(self) -> None:
        self.cluster.mqadmin("health", "--wait")
        self.open("maintenance?host=127.0.0.1")
        self.sees("Must not stop")
        self.screenshot("must-not-stop")
        self.fill("Host, or host:port", self.card("127.0.0.1").locator("tbody tr", has_text="Leader").locator("td").first.inner_text())
        self.click("Check")
        self.click("Start maintenance")
        self.confirm("Start")
        expect(self.card("Replicas in maintenance").locator("tbody tr")).to_contain_text(re.compile("Follower.*Idle"))
        self.sees("May stop")
        self.screenshot("maintenance")
        self.click("End maintenance")
        self.confirm("End")
        self.sees("No replica is in maintenance")

        self.cluster.create_topics(["leftovers"])
        self.cluster.send("leftovers", b"unread")
        self.click("broker-a", "link")
        self.click("Start drain")
        self.fill("Grace period (seconds)", "0")
        self.click("Start")
        expect(self.page.get_by_role("alert")).to_contain_text("leftovers")
        self.page.get_by_label("--force").check()
        self.screenshot("start-drain")
        self.confirm("Start")
        self.sees("Do not stop it yet")
        self.click("Give up this topic")
        self.sees("The group can be stopped")
        self.screenshot("drained")
        self.click("Cancel drain")
        self.confirm("Accept sends")
        self.sees("In service")


class Chinese(TaskTest):
    locale = "zh-CN"

    def setUp(self) -> None:
        super().setUp()
        # Gives doctor something to report.
        self.cluster.create_topics(["left", "right"])
        for topic in ["left", "right"]:
            self.enterContext(self.cluster.consumer(f"{topic}@1", "conflicting", topic, [0]))

    def test_the_language_follows_the_browser_and_can_be_switched(self) -> None:
        self.open("doctor")
        expect(self.card("发现的问题")).to_contain_text("conflicting")
        expect(self.page.locator("html")).to_have_attribute("lang", "zh-CN")
        self.page.get_by_role("button", name="English").click()
        expect(self.card("Findings")).to_contain_text("Remedy")
        self.screenshot("doctor")
        self.page.get_by_role("button", name="中文").click()
        expect(self.page.get_by_role("heading", level=1)).to_have_text("诊断")

    def test_every_page_and_dialog_fits_a_wide_and_a_narrow_window(self) -> None:
        self.cluster.create_topics(["orders"])
        self.cluster.commit("billing", "orders", 0)
        self.cluster.dead_letter("billing", self.cluster.send("orders", '{"订单": 42}'.encode(), TAGS="已支付"))
        self.send_pending("orders")
        self.cluster.mqadmin("updateQuota", "-c", "DefaultCluster", "-t", "orders", "--sendRate", "100")
        self.cluster.mqadmin("createUser", "-c", "DefaultCluster", "-u", "alice", "-p", "alice-secret")
        dialogs = {
            "cluster": [],
            "topics": ["创建主题"],
            "topic?name=orders": ["配置", "删除", "发送消息"],
            "groups": ["创建消费者组"],
            "group?name=billing": ["配置", "删除", "重置消费位点"],
            "messages?topic=orders": [],
            "pending": [],
            "dead-letters": [],
            "dead-letters?name=billing": ["全部重投"],
            "quotas": ["设置配额"],
            "users": ["创建用户", "添加权限", "编辑"],
            "doctor": [],
            "maintenance?host=127.0.0.1": [],
            "drain?name=broker-a": ["开始排空"],
        }
        for width in [1280, 390]:
            self.page.set_viewport_size({"width": width, "height": 844})
            for path, buttons in dialogs.items():
                name = f"zh-{width}-{re.sub('[?=.]', '-', path)}"
                self.open(path)
                expect(self.page.locator("main :is(tbody tr, .findings li)").first).to_be_visible()
                expect(self.page.locator(".loading, [role=alert]")).to_have_count(0)
                self.assertEqual(self.page.evaluate("document.documentElement.scrollWidth"), width, path)
                self.screenshot(name)
                for number, button in enumerate(buttons):
                    self.click(button)
                    dialog = self.page.get_by_role("dialog")
                    self.assertTrue(dialog.evaluate("dialog => dialog.scrollWidth <= dialog.clientWidth"), button)
                    self.screenshot(f"{name}-{number}")
                    self.page.keyboard.press("Escape")
                    expect(dialog).to_have_count(0)
