"""Pages through the lite topics of a parent, and shows where a group lags in them."""

from playwright.sync_api import expect
from test_tasks import TaskTest


class Lite(TaskTest):
    up_arguments = ("--replicas", "1", "enableLmq=true", "enableMultiDispatch=true")

    def test_a_parent_lists_its_names_and_a_group_ranks_them(self) -> None:
        self.cluster.mqadmin("updateTopic", "-c", "DefaultCluster", "-t", "chat", "-a", "+message.type=LITE")
        attributes = "+lite.bind.topic=chat,+lite.sub.wildcard=true"
        self.cluster.mqadmin("updateSubGroup", "-c", "DefaultCluster", "-g", "sessions", "--attributes", attributes)
        self.cluster.wait_for_route("chat")
        for number in [*range(60), 7, 7]:
            self.cluster.send("chat", b"hello", 0, 0, **{"__LITE_TOPIC": f"s{number:02}"})

        self.open("topic?name=chat")
        names = self.card("Lite topics")
        rows = names.locator("tbody tr")
        expect(rows).to_have_count(50)
        names.get_by_role("button", name="Next").click()
        expect(rows).to_have_count(10)
        expect(rows.first).to_contain_text("s50")
        self.screenshot("lite-topics")
        names.get_by_role("button", name="Previous").click()
        expect(rows).to_have_count(50)
        self.fill("Start at name", "s58")
        self.page.keyboard.press("Enter")
        expect(rows).to_have_count(2)

        self.click("sessions", "link")
        expect(self.card("Queues").locator("tbody tr")).to_contain_text(["Lite topics"])
        expect(self.card("Lite topics with the largest lag").locator("tbody tr").first).to_contain_text("s07")
        expect(self.card("Lite topics with the oldest lag").locator("tbody tr").first).to_contain_text("s00")
        self.screenshot("lite-group")
