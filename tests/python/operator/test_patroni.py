"""With deploy/patroni under real Patroni, no order of losing the servers loses a confirmed push."""

import itertools
import signal
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from conftest import eventually
from deployment import Deployment
from kafka_node import HttpNode
from patroni_cluster import PatroniCluster
from users import Caller

pytestmark = [pytest.mark.full, pytest.mark.each_runs]

PARTITIONS = "a", "b", "c"
# A server logs this if there is no primary, and it may not become one.
NOT_PROMOTED = "following a different leader because i am not the healthiest node"


class Producers:
    """Each partition has one, which pushes 0, 1, 2 and so on, and repeats each push until it is confirmed."""

    def __init__(self, brokers):
        self.brokers, self._caller = brokers, Caller(brokers.start().url, None)
        self.confirmed, self.attempts = dict.fromkeys(PARTITIONS, 0), dict.fromkeys(PARTITIONS, 0)
        self._stopping = threading.Event()
        pool = brokers.enter_context(ThreadPoolExecutor(len(PARTITIONS)))
        brokers.callback(self._stopping.set)
        self._tasks = [pool.submit(self._produce, partition) for partition in PARTITIONS]
        self.wait_for(self.confirmed)

    def _produce(self, partition):
        while not self._stopping.wait(0.1):
            number = self.confirmed[partition]
            item = {"queue": "q", "partition": partition, "payload": number, "transactionId": str(number)}
            status, answer = self._caller.call("POST", "/api/v1/push", {"items": [item]})
            assert status in (201, 503), answer
            self.confirmed[partition] += status == 201
            self.attempts[partition] += 1

    def wait_for(self, counts, more=3):
        """Waits until `confirmed` or `attempts` has grown in every partition."""
        wanted = {partition: count + more for partition, count in counts.items()}

        def has_grown():
            assert not [task.result() for task in self._tasks if task.done()]
            return all(counts[partition] >= count for partition, count in wanted.items())

        eventually("more pushes", has_grown)

    def lost(self):
        """Waits until pushes work again, and returns the confirmed ones that a new broker does not find."""
        self.wait_for(self.confirmed)
        self._stopping.set()
        for task in self._tasks:
            task.result()
        entries = [{"queue": "q", "partition": partition, "offset": 0} for partition in PARTITIONS]
        lost = []
        for entry in self.brokers.start().call("POST", "fetch", {"entries": entries})["entries"]:
            stored = [record["payload"] for record in entry["records"]]
            assert all(earlier < later for earlier, later in itertools.pairwise(stored))
            lost += [(entry["partition"], number) for number in range(self.confirmed[entry["partition"]]) if number not in stored]
        return lost


@pytest.fixture
def start(tmp_path):
    with PatroniCluster() as cluster:
        def start(servers=2, **changes):
            cluster.start(servers, **changes)
            return cluster, Producers(cluster.enter_context(Deployment(HttpNode, tmp_path, cluster.url)))

        yield start


def wait_for_promotion(server):
    eventually(f"the promotion of {server.name}", lambda: server.status("primary"))


def wait_until_dropped(primary, standby):
    eventually("Patroni to drop the standby", lambda: standby.name not in primary.sql("SHOW synchronous_standby_names"))


def give_up(primary, standby):
    """The primary is gone for good, so an operator promotes the standby."""
    primary.kill()
    standby.start()
    standby.wait_for_output(NOT_PROMOTED)
    standby.patronictl("failover", "--candidate", standby.name, "--force")
    wait_for_promotion(standby)
    primary.start_with_new_disk()


def test_without_strict_mode_the_loss_of_the_standby_and_then_the_primary_loses_pushes(start):
    """This shows that the other tests can see a loss."""
    cluster, producers = start(synchronous_mode_strict=False)
    primary, standby = cluster.roles()
    standby.kill()
    wait_until_dropped(primary, standby)
    producers.wait_for(producers.confirmed)
    give_up(primary, standby)
    assert len(producers.lost()) >= 3 * len(PARTITIONS)


def test_the_standby_and_then_the_primary(start):
    cluster, producers = start()
    primary, standby = cluster.roles()
    standby.kill()
    wait_until_dropped(primary, standby)
    producers.wait_for(producers.attempts, 2)
    give_up(primary, standby)
    assert producers.lost() == []


def test_the_standby_stops_and_the_primary_restarts_before_it_is_lost(start):
    """After the restart, the commits that were waiting are visible, so their retries look like duplicates."""
    cluster, producers = start()
    primary, standby = cluster.roles()
    standby.signal_patroni(signal.SIGTERM)
    standby.wait()
    wait_until_dropped(primary, standby)
    primary.kill()
    primary.start()
    wait_for_promotion(primary)
    producers.wait_for(producers.attempts, 2)
    give_up(primary, standby)
    assert producers.lost() == []


def test_the_primary_and_then_the_promoted_standby(start):
    cluster, producers = start()
    primary, standby = cluster.roles()
    primary.kill()
    wait_for_promotion(standby)
    producers.wait_for(producers.attempts, 2)
    standby.kill()
    give_up(standby, primary)
    assert producers.lost() == []


def test_both_at_once(start):
    cluster, producers = start()
    primary, standby = cluster.roles()
    primary.kill()
    standby.kill()
    standby.start()
    wait_for_promotion(standby)
    primary.start()
    assert producers.lost() == []


def test_the_primary_runs_on_while_its_patroni_hangs(start):
    cluster, producers = start()
    primary, standby = cluster.roles()
    primary.signal_patroni(signal.SIGSTOP)
    wait_for_promotion(standby)
    producers.wait_for(producers.attempts, 2)
    assert primary.sql("SELECT pg_is_in_recovery()") == "f"
    primary.kill()
    primary.start()
    assert producers.lost() == []


def test_three_servers_go_on_without_any_one_machine(start):
    cluster, producers = start(servers=3)
    for role in 1, 0:
        server = cluster.roles()[role]
        machine = server, cluster.etcd[server.name]
        for process in machine:
            process.kill()
        cluster.roles()
        producers.wait_for(producers.confirmed)
        for process in machine:
            process.start()
    assert producers.lost() == []


def test_of_three_servers_the_one_that_has_missed_pushes_is_not_promoted(start):
    cluster, producers = start(servers=3)
    primary, outdated = cluster.roles()
    outdated.kill()
    _, standby = cluster.roles()
    producers.wait_for(producers.confirmed)
    standby.kill()
    primary.kill()
    outdated.start()
    outdated.wait_for_output(NOT_PROMOTED)
    standby.start()
    assert producers.lost() == []
