"""Submits every choice that the console's forms offer."""

import re
from collections.abc import Callable

from playwright.sync_api import expect
from test_tasks import TaskTest


class ChoiceTest(TaskTest):
    def submit_each(self, opener: str, confirm: str, prepare: Callable[[int], None] = lambda _: None) -> int:
        """Submits a dialog once for each option of each of its lists, and returns how often that was."""
        dialog, count = self.page.get_by_role("dialog"), 0
        self.click(opener)
        expect(dialog.locator("select:visible").first).to_be_visible()
        options = [select.locator("option").count() for select in dialog.locator("select:visible").all()]
        self.page.keyboard.press("Escape")
        for list_index, option in [(list_index, option) for list_index, total in enumerate(options) for option in range(total)]:
            self.click(opener)
            dialog.locator("select:visible").nth(list_index).select_option(index=option)
            prepare(count)
            submit = dialog.get_by_role("button", name=confirm, exact=True)
            submit.click()
            # An earlier choice can make this one risky, such as the end of FIFO order.
            risk = dialog.get_by_label(re.compile("overtake|Accept the loss"))
            expect(self.page.locator("body:not(:has(dialog))").or_(risk)).to_be_visible()
            if risk.is_visible():
                risk.check()
                self.confirm(confirm)
            count += 1
        return count

    def name(self, prefix: str) -> Callable[[int], None]:
        return lambda number: self.fill("Name", f"{prefix}-{number}")


class Choices(ChoiceTest):
    def test_the_forms_of_topics(self) -> None:
        self.open("topics")
        self.assertGreaterEqual(self.submit_each("Create topic", "Create", self.name("topic")), 5)
        self.open("topic?name=topic-0")
        self.assertGreaterEqual(self.submit_each("Configure", "Save"), 9)

    def test_the_forms_of_groups(self) -> None:
        self.open("groups")
        self.submit_each("Create consumer group", "Create", self.name("group"))
        self.cluster.create_topics(["read"], 1)
        self.cluster.commit("reader", "read", 0)
        self.open("group?name=reader")
        self.submit_each("Pause or resume", "Apply")
        self.submit_each("Reset offsets", "Reset", self.set_time)
        self.submit_each("Configure", "Save")

    def test_the_form_of_quotas(self) -> None:
        def prepare(number: int) -> None:
            self.fill("Name", f"limited-{number}")
            self.fill("Bytes consumed per second", "2048")

        self.open("quotas")
        self.assertGreaterEqual(self.submit_each("Set quota", "Save", prepare), 2)

    def set_time(self, _: int) -> None:
        for field in self.page.locator("dialog input[type=datetime-local]:visible").all():
            field.fill("2020-01-01T00:00")


class WithLiteTopics(ChoiceTest):
    up_arguments = ("--replicas", "1", "enableLmq=true", "enableMultiDispatch=true")

    def test_the_forms_of_topics(self) -> None:
        self.open("topics")
        self.assertEqual(self.submit_each("Create topic", "Create", self.name("topic")), 6)


class WithUsers(ChoiceTest):
    up_arguments = ("--replicas", "1", "--secure")

    def test_the_forms_of_users(self) -> None:
        def name_user(number: int) -> None:
            self.fill("Name", f"user-{number}")
            self.fill("Password", "a-long-secret")

        def name_resource(_: int) -> None:
            self.fill("Resource name", "*")
            self.page.get_by_label("Get (view)").check()

        self.open("users")
        self.sign_in("admin", re.findall(r"secretKey: (\S+)", (self.cluster.data / "security/admin.yml").read_text())[0])
        self.assertEqual(self.submit_each("Create user", "Create", name_user), 2)
        self.page.get_by_label("Search users").fill("user-0")
        expect(self.rows()).to_have_count(1)
        self.assertEqual(self.submit_each("Add permission", "Add", name_resource), 5)
        self.assertEqual(self.submit_each("Edit", "Save"), 4)
