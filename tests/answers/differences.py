"""The differences between the answers of queen-engine 1.3.0 and ours, each with its reason."""

import dataclasses
import re
import typing

from .exchange import MISSING


@dataclasses.dataclass(frozen=True)
class Known:
    """A difference that is intended."""

    reason: str
    # A regular expression for the beginning of the method and path, such as `GET /api/v1/dlq`.
    request: str
    # One for the place in the answer, such as `status` or `.messages[0].data`.
    place: str
    # Receives the older value and ours.
    when: typing.Callable = lambda _older, _ours: True
    # Whether only requests with a mistake differ in this.
    mistakes: bool = False
    # Whether the brokers no longer have the same messages afterwards, so that the episode ends.
    parts: bool = False

    def explains(self, method, path, is_spoiled, difference):
        return (
            re.match(self.request, f"{method} {path}") is not None
            and re.fullmatch(self.place, difference.path) is not None
            and self.when(difference.older, difference.ours)
            and (is_spoiled or not self.mistakes)
        )


def added(reason, request, *fields):
    """Members that only our answer has."""
    return Known(reason, request, rf".*\.({'|'.join(fields)})", lambda older, _ours: older is MISSING)


def same_words(older, ours):
    """Whether an error has the words that the published clients search for."""
    words = ("committed", "unresolv", "lease", "rolled back", "prefix")
    return isinstance(ours, str) and all(word in ours for word in words if word in str(older))


def refused(older, ours):
    """Whether ours is a refusal, and the older broker accepted the request or failed."""
    return ours.startswith("400 ") and older.startswith(("200 ", "201 ", "204 ", "500 "))


ANY = ""

KNOWN = (
    added("Every error has a code.", ANY, "code"),
    added("Clients since 2.0 know where a message is.", "(GET /api/v1/pop|POST /api/v1/(push|messages))", "offset"),
    added("Clients since 2.0 know how often a message was delivered.", "GET /api/v1/pop", "deliveryAttempt"),
    added("Later versions of the broker have two more options.", "POST /api/v1/configure", "retentionSinkHold(MaxSeconds)?"),
    added("A queue's details have its options.", "GET /api/v1/resources/queues/", "options"),
    added("Answers say which options are in effect.", "(POST /api/v1/configure|GET /api/v1/resources/queues/)", "ineffectiveOptions", "defaultOptions"),
    added("Long lists have a cursor.", "GET", "next", "more"),
    added("A group says whether it is queue mode.", "GET /api/v1/consumer-groups", "kind"),
    added("A rollback names the operation.", "POST /api/v1/transaction", "failedIndex", "detail"),
    added(
        "A seek that finds nothing has the members of one that does.", "POST .*/seek",
        "seekToEnd", "targetTimestamp", "consumerGroup", "queueName", "partitionName", "updated",
    ),
    Known("Parameters that cannot be read are refused in JSON.", "GET", r"\.not JSON", mistakes=True),
    added("Parameters that cannot be read are refused in JSON.", "GET", "success", "error", "messages"),
    Known("Errors say what would be right.", ANY, r"(.*\.)?(error|detail|message)", same_words),
    Known("Errors say what would be right.", ANY, r"(.*\.)?(error|detail|message)", mistakes=True),
    Known(
        "A member or parameter of the wrong type is refused, not ignored, stored or a failure.", ANY, "status", refused,
        mistakes=True, parts=True,
    ),
    Known("Of several mistakes, another one is reported.", "(POST|PUT) /api/v1/(kv|transaction)", r"\.(reason|error)"),
    Known(
        "Every required lease has to be live.", "POST /api/v1/transaction", r"\.(success|results\.length)",
        lambda older, ours: older and not ours, parts=True,
    ),
    added("Every required lease has to be live.", "POST /api/v1/transaction", "reason", "error"),
    Known(
        "A required lease does not change what acks of other partitions need.", "POST /api/v1/transaction",
        r"\.(success|results\.length)", lambda older, ours: not older and ours, parts=True,
    ),
    added("Of several mistakes, another one is reported.", "POST /api/v1/transaction", "ok", "kvReason", "value", "version"),
    Known(
        "An id that was pushed in a transaction is a duplicate later.", "POST /api/v1/push", r"\[\d+\]\.(status|message_id)",
        lambda older, ours: (older, ours) == ("queued", "duplicate") or str(ours).startswith("<id"), parts=True,
    ),
    Known(
        "Acks of one request are done in its order.", "POST /api/v1/ack/batch", r"\[\d+\]\.(success|error|noop)", parts=True,
    ),
    Known(
        "A message that a group has passed cannot fail any more.", "POST /api/v1/ack", r"\[\d+\]\.(success|error)",
        lambda older, ours: (older, ours) == (True, False) or "committed" in str(ours), parts=True,
    ),
    Known(
        "A dead letter that a transaction asks for is kept.", "GET /api/v1/dlq", r"\.(messages\.length|total)",
        lambda older, ours: older < ours, parts=True,
    ),
    Known(
        "A group starts at its first pop, also if its partition is made later.", r"GET /api/v1/pop.*consumerGroup=", "status",
        lambda older, ours: older.startswith("204 ") and ours.startswith("200 "), parts=True,
    ),
    Known("What a group has skipped counts as consumed.", "GET /api/v1/status/queues", r".*\.totalConsumed"),
    Known("The mode is that of the listed messages.", "GET /api/v1/messages", r"\.mode\..*"),
    Known(
        "A queue keeps what `configure` does not mention.", "POST /api/v1/configure", r"\.(task|namespace|options\..*)",
        mistakes=True, parts=True,
    ),
    Known("Times in details have one form.", "GET /api/v1/messages/", r".*\.leaseExpiresAt"),
    Known("Only partitions with a backlog are listed.", "GET .*/depth", r"\.partitions.*"),
    Known("Seconds are rounded down.", "GET /api/v1/consumer-groups", r".*\.timeLagSeconds"),
    Known(
        "Only messages of the leased run are being processed.", "GET /api/v1/(messages|resources|status)",
        r".*\.(queueStatus|status|length|total|leaseExpiresAt|processing)",
    ),
    Known("`leaseReleased` and `dlq` are true only where they are.", "POST /api/v1/(ack|transaction)", r".*\[\d+\]\.(leaseReleased|dlq)"),
    Known("A deletion says whether there was anything to delete.", "DELETE /api/v1/consumer-groups", r"\.metadataDeleted"),
    Known("It was not a worker of the older broker.", "GET /api/v1/traces", r"\.traces\[\d+\]\.worker_id"),
    Known("Traces are listed by name even if their message is unknown.", "GET /api/v1/traces/by-name", r"\.(total|traces\.length)"),
    Known("Sizes are counted at once.", "GET /api/v1/resources/queues", r"\.retainedBytes"),
    Known("The time of the last activity is known.", "GET /api/v1/status/queues", r"\.partitions\[\d+\]\.lastActivity"),
)
