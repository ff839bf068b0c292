"""Starts the broker and the floor, and records the answers that the floor gives in place of the broker."""

import json
import re
import socket

from .harness.broker import Broker, local_settings
from .harness.children import HOST, Child, Failed, answers

# Far above what a run keeps, so that the limits play no part. Queues that nobody reads are bounded when declared.
LIMITS = {
    "QUEEN_EPHEMERAL_MAX_BYTES": str(2 << 30),
    "QUEEN_EPHEMERAL_QUEUE_MAX_BYTES": str(1 << 30),
    "QUEEN_EPHEMERAL_QUEUE_MAX_LENGTH": "1000000",
}

PUSH = "/api/v1/ephemeral/push"
POP = "/api/v1/ephemeral/pop?queue=floor-drain&batch=100&autoAck=true"
MESSAGE = '{"payload":"' + "x" * 254 + '"}'

# A queue that nobody reads. Once it is full, it drops as many messages as it receives.
PUSH_QUEUE = {"maxLength": 10000, "policy": "dropOldest"}


def launch(name: str, binary: object, settings: dict[str, str], cpu: "int | str | None" = None) -> Broker:
    """Starts a broker, and returns it once it listens, for Kafka too. `cpu` confines all its threads."""
    broker = Broker(name, [binary], settings, cpu)
    broker.start()
    broker.port = broker.wait_for_port()
    if settings.get("QUEEN_KAFKA") == "true":
        broker.wait_until_ready(lambda: answers(int(settings["QUEEN_KAFKA_ADDR"].rpartition(":")[2])))
    return broker


def start_broker(binary, data_dir, data_cpus, store=None, spin_us=None):
    """Starts the broker on a free port, with a data shard on each of these cores. `store` has PostgreSQL's settings."""
    shards = {"QUEEN_DATA_CPUS": str(data_cpus), "QUEEN_SPIN_US": "" if data_cpus == "" else str(spin_us or 0)}
    return launch("the broker", binary, LIMITS | local_settings(data_dir) | shards | (store or {}))


def start_floor(binary, *arguments):
    """Starts the floor on a free port."""
    floor = Child("the floor", [binary, "--port", "0", *arguments])
    floor.port = floor.wait_for_port()
    return floor


def exchange(port, method, path, body=""):
    """Sends one request on a new connection, and returns the whole answer as bytes."""
    head = f"{method} {path} HTTP/1.1\r\nHost: {HOST}:{port}\r\n"
    if method == "POST":
        head += f"Content-Type: application/json\r\nContent-Length: {len(body)}\r\n"
    with socket.create_connection((HOST, port), timeout=60) as connection:
        connection.sendall((head + "\r\n" + body).encode())
        answer = b""
        while True:
            read = connection.recv(1 << 16)
            if not read:
                raise Failed(f"{method} {path}: the connection was closed after {answer!r}")
            answer += read
            found = re.search(rb"content-length: (\d+)", answer, re.IGNORECASE)
            end = answer.find(b"\r\n\r\n")
            if found and end >= 0 and len(answer) >= end + 4 + int(found.group(1)):
                break
    if not answer.startswith((b"HTTP/1.1 200", b"HTTP/1.1 201")):
        raise Failed(f"{method} {path} failed: {answer!r}")
    return answer


def push_body(queue, messages):
    """The body of a push of this many messages of 256 bytes."""
    return f'{{"queue":"{queue}","messages":[{",".join([MESSAGE] * messages)}]}}'


def configure(port, queue, options):
    """Declares a queue."""
    exchange(port, "POST", "/api/v1/ephemeral/configure", json.dumps({"queue": queue, "options": options}))


def record_answers(port, directory):
    """Writes the broker's answers to a push, a push of 100 and a pop of 100 to the files that the floor reads."""
    configure(port, "floor-push", PUSH_QUEUE)
    answers = {
        "push": exchange(port, "POST", PUSH, push_body("floor-push", 1)),
        "push-batch": exchange(port, "POST", PUSH, push_body("floor-push", 100)),
    }
    # Ids get longer with the number of messages. Record an answer whose ids are as long as most in a run.
    for _ in range(1000):
        exchange(port, "POST", PUSH, push_body("floor-drain", 100))
        answers["pop"] = exchange(port, "GET", POP)
    for name, answer in answers.items():
        (directory / name).write_bytes(answer)
