"""Neighbours that log in and change rules, on a broker with 10,000 users and 100,000 rules. The probes are one of those users."""

import base64
import hashlib
import hmac
import itertools
import json

from .. import http, kafka
from ..link import Link, expect
from ..row import Row, Step
from ..servers import Needs, Queen

OPERATOR_KEY = "k" * 32
SETTINGS = {"QUEEN_USERS": "true", "QUEEN_OPERATOR_KEY": OPERATOR_KEY}
NEEDS = Needs(settings=SETTINGS | {"QUEEN_KAFKA_SASL": "plain,scram-sha-512"})
USERS, RULES_EACH = 10_000, 10
PASSWORD = "secret"


def request(path: str, body: object = None, method: str = "") -> bytes:
    return http.request(f"access/{path}", body, method, OPERATOR_KEY)


def rules_of(user: str, count: int) -> list[dict[str, str]]:
    rule = {"principal": f"User:{user}", "operation": "write"}
    return [rule | {"name": f"{user}.{n}.", "pattern": "prefixed" if n % 2 else "literal"} for n in range(count)]


def fill(link: Link) -> str:
    """Adds the users and rules. Returns the API key of one who may also do what loadgen does."""
    names = [f"user-{number}" for number in range(USERS)]
    for first in range(0, USERS, 100):
        some = names[first : first + 100]
        http.pipeline(link, [request("users", {"name": name}) for name in some])
        http.ask(link, request("rules", {"rules": [rule for name in some for rule in rules_of(name, RULES_EACH)]}))
    own = {"principal": "User:user-0", "operation": "all"}
    rules = [own | {"name": "lg-", "pattern": "prefixed"}, own | {"name": "*", "resourceType": "group"}]
    http.ask(link, request("rules", {"rules": rules}))
    return str(json.loads(http.ask(link, request("users/user-0/keys", {})))["apiKey"])


def logins(queen: Queen, size: int) -> Step:
    """Every other one has a wrong password."""
    queen.token = fill(queen.client)
    http.ask(queen.client, request("users/user-1", {"password": PASSWORD}, "PUT"))
    first, client_keys = b"n=user-1,r=nonce", dict[bytes, bytes]()

    def exchange(links: list[Link], messages: list[bytes]) -> list[bytes]:
        for link, message in zip(links, messages, strict=True):
            link.send(message)
        return [kafka.response(link) for link in links]

    def last(answer: bytes, is_right: bool) -> bytes:
        challenge = answer[8:]
        nonce, salt, iterations = (field[2:] for field in challenge.split(b","))
        if salt not in client_keys:
            salted = hashlib.pbkdf2_hmac("sha512", PASSWORD.encode(), base64.b64decode(salt), int(iterations))
            client_keys[salt] = hmac.digest(salted, b"Client Key", "sha512")
        key, unproven = client_keys[salt], b"c=biws,r=" + nonce
        signature = hmac.digest(hashlib.sha512(key).digest(), b",".join((first, challenge, unproven)), "sha512")
        proof = (int.from_bytes(key) ^ int.from_bytes(signature) ^ (not is_right)).to_bytes(64)
        return kafka.request(36, 0, kafka.sized(unproven + b",p=" + base64.b64encode(proof)))

    def step() -> None:
        links = [Link(queen.kafka_port) for _ in range(size)]
        exchange(links, [kafka.request(17, 1, kafka.string("SCRAM-SHA-512"))] * size)
        challenges = exchange(links, [kafka.request(36, 0, kafka.sized(b"n,," + first))] * size)
        answers = exchange(links, [last(answer, number % 2 == 0) for number, answer in enumerate(challenges)])
        expect(b"".join(answer[8:10] for answer in answers if answer.startswith(b"\0\0")), b"v=", (size + 1) // 2)
        for link in links:
            link.close()

    return step


def changes(queen: Queen, size: int) -> Step:
    queen.token = fill(queen.client)
    added = request("rules", {"rules": rules_of("new", size)})
    requests = itertools.cycle([added, request("rules?principal=User:new", method="DELETE")])
    return lambda: expect(http.ask(queen.client, next(requests)), b'"total":%d' % size)


ROWS = [
    Row("logins", "{} SCRAM logins at once, half of them wrong", logins, 200, 5, size_max=4000, needs=NEEDS),
    Row("rules", "adding or removing {} rules among 100,000", changes, 100, 10, size_max=10_000, needs=NEEDS),
]
