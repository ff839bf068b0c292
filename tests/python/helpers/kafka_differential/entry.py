"""What an entry of known.py is made of."""

import dataclasses
import re
from collections.abc import Callable


class Anything:
    def __eq__(self, other):
        return True


ANY = Anything()


class OneOf(tuple):
    def __new__(cls, *values):
        return super().__new__(cls, values)

    def __eq__(self, other):
        return other in self


@dataclasses.dataclass(frozen=True, eq=False)
class Known:
    """A difference that is intended."""

    reason: str
    # Regular expressions for the API, and for the end of the place in the answer.
    apis: str
    place: str
    kafka: object
    ours: object
    # One for the request's mistake. Without it, any request may differ in this.
    mistake: str = ".*"
    # One for a mistake earlier in the episode, where the difference only shows later.
    after: str = ".*"
    # Receives the exchange and the difference.
    when: Callable = lambda _exchange, _difference: True
    # Whether the brokers no longer have the same state afterwards, so that the episode ends.
    parts: bool = False

    def ends_episode(self, exchange):
        """A Fetch only changes the state of its session."""
        request = exchange.request
        return self.parts and (exchange.api != "Fetch" or request.get("session_epoch", -1) >= 0)

    def explains(self, exchange, difference):
        return bool(
            re.fullmatch(self.apis, exchange.api)
            and self.kafka == difference.kafka
            and self.ours == difference.ours
            and re.fullmatch(rf"(.*\.)?({self.place})", difference.place)
            and re.fullmatch(self.mistake, exchange.mistake)
            and any(re.fullmatch(self.after, mistake) for mistake in exchange.mistakes)
            and self.when(exchange, difference)
        )


def code(reason, apis, mistake, kafka, ours, **options):
    """Another error code."""
    return Known(reason, apis, r"(partition_)?error_code", kafka, ours, mistake, **options)


def among(names):
    """A regular expression for a key in a place."""
    return rf"\[({'|'.join(map(re.escape, map(str, names)))})\]"
