"""The live page in Chromium gives up a hanging job, pauses a group and lets dead letters expire."""

import pytest
from conftest import eventually
from dashboard import audited
from group_control import Controlled
from job_site import GROUP, names

pytestmark = pytest.mark.full


@pytest.fixture
def jobs(start_node, store):
    queue = Controlled(start_node("http", **store, RETENTION_INTERVAL_MS="200"), "jobs")
    queue.push("hangs", "next")
    return queue


def open_queue(open_tab, jobs):
    tab = open_tab(jobs.url, "#queue=jobs")
    tab.acts = True
    return tab


def test_a_hanging_job_becomes_a_dead_letter_which_then_expires(jobs, open_tab):
    jobs.pop(batch=2)
    tab = open_queue(open_tab, jobs)
    tab.propose("#queue-leases", GROUP)
    tab.page.get_by_role("combobox").select_option(label="The first message in 0")
    tab.sees("#action-effect", "That message will become a dead letter. 1 message will be delivered again.")
    tab.confirm("Offset 0 is a dead letter.")
    assert (jobs.letters(), names(jobs.pop())) == (["hangs"], ["next"])

    for unit, seconds in ("Hours", 7200), ("Never", 0), ("Seconds", 2):
        tab.sees("#expire-letters").click()
        tab.page.get_by_role("combobox").select_option(label=unit)
        if seconds:
            tab.page.get_by_label("How many").fill("2")
        tab.photograph("expiry")
        assert jobs.letters() == ["hangs"]
        tab.confirm("Saved.")
        assert jobs.ok("GET", "resources/queues/jobs")["options"].get("deadLetterRetentionSeconds", 0) == seconds
    eventually("the letter to go", lambda: jobs.letters() == [])


def test_a_group_is_paused_shown_as_that_and_resumed(jobs, open_tab):
    for group in "others", GROUP:
        jobs.pop(group, autoAck="true")
    tab = open_queue(open_tab, jobs)
    tab.sees("#pause-group").click()
    tab.page.get_by_role("combobox").select_option(GROUP)
    tab.confirm(f"Paused {GROUP}.")
    assert GROUP in tab.sees("#queue-groups tr", "paused").text_content()
    tab.photograph("paused")
    assert (jobs.pop(), names(jobs.pop("others"))) == ([], ["next"]) and audited([jobs.node], "group_pause", 200) == 1
    open_tab(jobs.url).sees("#groups tr", "paused")
    tab.sees("#resume-group").click()
    tab.confirm(f"Resumed {GROUP}.")
    assert names(jobs.pop()) == ["next"]
