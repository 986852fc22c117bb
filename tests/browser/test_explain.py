"""Follows a lagging group to its blocking message, and a message through its groups."""

from playwright.sync_api import expect
from test_tasks import TaskTest

PULL_MESSAGE = 11
WITH_SUBSCRIPTION = 4


class Explain(TaskTest):
    def pull(self, group: str, topic: str) -> None:
        fields = {"consumerGroup": group, "topic": topic, "queueId": 0, "queueOffset": 0, "maxMsgNums": 32, "commitOffset": 0}
        self.cluster.call(PULL_MESSAGE, {**fields, "sysFlag": WITH_SUBSCRIPTION, "subscription": "*", "subVersion": 0, "suspendTimeoutMillis": 0})

    def test_three_clicks_remove_the_message_that_blocks_a_group(self) -> None:
        self.cluster.create_topics(["orders"], 1)
        self.cluster.commit("billing", "orders", 0)
        ids = [self.cluster.send("orders", body) for body in (b"good", "poison \u202eevil".encode(), b"next")]
        with self.cluster.consumer("app@1", "billing", "orders", [0], locked=True, cachedMsgMinOffset=1, cachedMsgMaxOffset=2, cachedMsgCount=2) as member:
            self.pull("billing", "orders")
            self.cluster.commit_as(member, "billing", "orders", 1)
            self.open("groups")
            self.click("billing", "link")
            expect(self.card("Why it lags").get_by_text("Blocked", exact=True)).to_be_visible(timeout=120_000)
            self.screenshot("blocked-group")
            self.assertIn("queue 0 of orders on broker-a is blocked", self.cluster.mqadmin("consumerStatus", "-g", "billing"))
            self.assertIn("lag: consumer group billing", self.cluster.mqadmin("doctor"))
            self.click("Make dead letter")
            expect(self.page.get_by_role("dialog")).to_contain_text("poison \\u202eevil")
            self.screenshot("blocking-message")
            self.confirm("Make dead letter")
            self.assertEqual(self.cluster.committed("billing", "orders"), 2)

        for message, state in zip(ids, ["Consumed", "Dead letter", "Waiting"], strict=True):
            self.open(f"messages?topic=orders&id={message}")
            expect(self.card("History").locator("tr", has_text="billing").last).to_contain_text(state)
            self.screenshot(f"history-{state}")

    def test_a_key_is_found_without_its_topic(self) -> None:
        self.cluster.create_topics(["carts", "parcels"], 1)
        self.cluster.send("carts", b"paid", KEYS="order-7", TAGS="paid")
        self.cluster.send("parcels", b"sent", KEYS="order-7", TAGS="shipped")
        self.open("messages")
        self.fill("Search by", "Key")
        self.fill("Key", "order-7")
        self.page.keyboard.press("Enter")
        self.sees("carts · paid")
        self.sees("parcels · shipped")

    def test_the_search_filters_by_sql92(self) -> None:
        self.cluster.create_topics(["payments"], 1)
        for amount in ("50", "100.5"):
            self.cluster.send("payments", f"paid {amount}".encode(), amount=amount, region="eu")
        self.open("messages?topic=payments")
        expect(self.rows()).to_have_count(2)
        example = self.page.get_by_label("SQL92 filter").get_attribute("placeholder") or ""
        self.fill("SQL92 filter", example)
        self.page.keyboard.press("Enter")
        expect(self.rows()).to_have_count(1)
        self.sees("paid 100.5")
