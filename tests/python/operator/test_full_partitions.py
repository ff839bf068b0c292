"""`queen check lag` says that a partition is full. rules.test.yml has the cases of the alert."""

from group_control import new_queue
from message_leases import BOUND


def test_the_check_warns_while_a_partition_is_full(control_site):
    a, b = new_queue(control_site, "message")
    a.push_many(BOUND + 1)
    held = a.pop(batch=1000) + a.pop(batch=999)
    check = "check", "lag", "-q", a.queue
    assert "full" not in b.cli.run(*check)[0]
    a.pop()
    assert f'full partitions deliver only retries to: "{a.group}" on "{a.queue}"' in b.cli.run(*check, code=1)[0]
    assert "full partitions" in b.cli.run(*check, "-c", 10, code=2)[0]
    a.ack(held[0])
    assert "full" not in b.cli.run(*check)[0]
