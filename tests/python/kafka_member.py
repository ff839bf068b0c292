"""A member of a consumer group, which reads numbers with confluent-kafka and commits them until its input closes.

usage: kafka_member.py TOPIC CONFIG

CONFIG is JSON with librdkafka's settings, and "bearer" for a token. Each line of the output is an event: [kind, value].
"""

import json
import re
import select
import sys
import time

import confluent_kafka

COMMIT_INTERVAL_S = 0.3
JOINED = re.compile(r"JoinGroup response: GenerationId (\d+), Protocol \S+, LeaderId ([^\s,]+)")


def report(kind, value):
    print(json.dumps([kind, value]), flush=True)


class Member:
    def __init__(self, config):
        if bearer := config.pop("bearer", None):
            config["oauth_cb"] = lambda _: (bearer, time.time() + 3600)
        self._unreported = []
        self._client = confluent_kafka.Consumer({"enable.auto.commit": False, "debug": "cgrp", "logger": self, **config})

    def run(self, topic):
        self._client.subscribe([topic], on_assign=self._assign, on_revoke=self._revoke)
        while not select.select([sys.stdin], [], [], 0)[0]:
            self._read_until(time.monotonic() + COMMIT_INTERVAL_S)
            self._commit()
        self._client.close()

    def log(self, _level, template, *arguments):
        """Receives the client's log, which alone names the leader."""
        if joined := JOINED.search(template % arguments):
            report("joined", joined.groups())

    def _read_until(self, deadline):
        while time.monotonic() < deadline:
            record = self._client.poll(0.1)
            if record is None:
                continue
            if record.error():
                print(record.error(), file=sys.stderr)
            else:
                self._unreported.append(int(record.value()))

    def _commit(self):
        report("read", self._unreported)
        self._unreported.clear()
        # A commit fails if nothing is new, and during a rebalance or a failover.
        try:
            self._client.commit(asynchronous=False)
        except confluent_kafka.KafkaException as failure:
            report("commit_error", failure.args[0].name())

    def _assign(self, _client, added):
        report("assigned", [one.partition for one in added])

    def _revoke(self, _client, removed):
        self._commit()
        report("revoked", [one.partition for one in removed])


if __name__ == "__main__":
    Member(json.loads(sys.argv[2])).run(sys.argv[1])
