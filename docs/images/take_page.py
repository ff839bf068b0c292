#!/usr/bin/env python3
"""Takes page.png: the live page of a broker under a light load.

usage: docs/images/take_page.py QUEEN [SECONDS]

It needs `chromium` on PATH, and `pip install playwright pillow confluent-kafka`. The page uses the font Inter if it is
installed.
"""

import contextlib
import functools
import http.client
import importlib
import io
import json
import random
import shutil
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

PICTURE = Path(__file__).with_name("page.png")
CHROMIUM_FLAGS = ["--disable-gpu", "--disable-background-networking", "--disable-component-update", "--disable-sync"]
REGIONS = ["eu", "us", "apac"]


class Client:
    """One connection to the broker."""

    def __init__(self, port: int) -> None:
        self._connection = http.client.HTTPConnection("127.0.0.1", port)

    def call(self, route: str, body: object = None) -> Any:
        data = None if body is None else json.dumps(body).encode()
        self._connection.request("GET" if data is None else "POST", f"/api/v1/{route}", data)
        return json.loads(self._connection.getresponse().read() or "{}")

    def signal(self, queue: str) -> None:
        self.call("ephemeral/push", {"queue": queue, "messages": [{"payload": {"at": time.time()}}]})

    def listen(self, queue: str, group: str) -> None:
        self.call(f"ephemeral/pop?queue={queue}&group={group}&wait=true&autoAck=true&batch=100")

    def store(self, queue: str, count: int) -> None:
        item = {"queue": queue, "partition": random.choice(REGIONS), "payload": {"order": random.randrange(10**6)}}
        self.call("push", {"items": [item] * count})

    def consume(self, queue: str, group: str, batch: int) -> None:
        self.call(f"pop/queue/{queue}?group={group}&subscriptionMode=all&wait=true&autoAck=true&batch={batch}")


# What each client does, and its mean pause in seconds.
LOAD: list[tuple[Callable[[Client], None], float]] = [
    (lambda client: client.signal("quotes"), 0.002),
    (lambda client: client.listen("quotes", "pricing"), 0),
    (lambda client: client.signal("presence"), 0.01),
    (lambda client: client.listen("presence", "gateway"), 0),
    (lambda client: client.signal("thumbnails"), 0.2),
    (lambda client: client.store("orders", 3), 0.1),
    (lambda client: client.consume("orders", "billing", 100), 0),
    (lambda client: client.consume("orders", "shipping", 100), 0),
    (lambda client: client.store("invoices", 20), 1),
    (lambda client: client.consume("clicks", "analytics", 100), 0),
    (lambda client: client.store("emails", 1), 2),
]


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as server:
        return int(server.getsockname()[1])


@contextlib.contextmanager
def broker(program: str, port: int, kafka_port: int) -> Iterator[None]:
    with tempfile.TemporaryDirectory() as data:
        settings = {"PORT": str(port), "QUEEN_BIND_ADDR": "127.0.0.1", "QUEEN_DATA_DIR": data}
        settings |= {"QUEEN_SERVER_ID": "queen-1", "LOG_LEVEL": "error"}
        with subprocess.Popen([program, "--kafka", f"127.0.0.1:{kafka_port}"], env=settings) as process:
            try:
                while not is_ready(port):
                    if process.poll() is not None:
                        sys.exit("the broker did not start")
                    time.sleep(0.1)
                yield
            finally:
                process.kill()


def is_ready(port: int) -> bool:
    try:
        return "queues" in Client(port).call("resources/queues")
    except OSError:
        return False


def repeat(step: Callable[[], object], pause_s: float) -> None:
    """Repeats a step on a thread of its own, until the broker is gone."""

    def run() -> None:
        with contextlib.suppress(OSError, http.client.HTTPException):
            while True:
                step()
                time.sleep(random.uniform(0, 2 * pause_s))

    threading.Thread(target=run, daemon=True).start()


def start_load(port: int, kafka_port: int) -> None:
    Client(port).call("ephemeral/configure", {"queue": "thumbnails", "options": {"maxLength": 500}})
    for step, pause_s in LOAD:
        repeat(functools.partial(step, Client(port)), pause_s)
    settings = {"bootstrap.servers": f"127.0.0.1:{kafka_port}", "log_level": 0}
    producer = importlib.import_module("confluent_kafka").Producer(settings)
    repeat(lambda: (producer.produce("clicks", b'{"page":"/cart"}'), producer.poll(0)), 0.03)


def screenshot(port: int, seconds: float) -> bytes:
    with importlib.import_module("playwright.sync_api").sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=CHROMIUM_FLAGS)
        page = browser.new_page(viewport={"width": 1400, "height": 800}, color_scheme="dark")
        # The browser starts before the wait, so that the last minute does not show how it takes the cores.
        time.sleep(seconds)
        page.goto(f"http://127.0.0.1:{port}/")
        page.wait_for_selector("#slow .remark:not(:empty)")
        return bytes(page.screenshot(full_page=True))


def main() -> None:
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    port, kafka_port = free_port(), free_port()
    with broker(sys.argv[1], port, kafka_port):
        start_load(port, kafka_port)
        picture = screenshot(port, float(sys.argv[2]) if len(sys.argv) == 3 else 180)
    image = importlib.import_module("PIL.Image")
    image.open(io.BytesIO(picture)).quantize(256, image.Quantize.MAXCOVERAGE).save(PICTURE, optimize=True)
    print(f"{PICTURE}: {PICTURE.stat().st_size // 1000} KB")


if __name__ == "__main__":
    main()
