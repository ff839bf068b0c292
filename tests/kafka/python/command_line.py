"""The command line of ../README.md, for the Python clients."""

import asyncio
import logging
import os
import ssl
import sys

BOOTSTRAP = os.environ["KAFKA_BOOTSTRAP"]
CA, USERNAME, PASSWORD = (os.environ.get(f"KAFKA_{name}") for name in ("CA", "USERNAME", "PASSWORD"))
MECHANISM = os.environ.get("KAFKA_MECHANISM", "PLAIN")
CODEC = os.environ.get("KAFKA_CODEC", "none")
HEADERS = [("origin", b"test")]


def connection_options():
    """The options as kafka-python and aiokafka spell them."""
    options = {"bootstrap_servers": BOOTSTRAP}
    if CA:
        options.update(security_protocol="SASL_SSL", ssl_context=ssl.create_default_context(cafile=CA))
        options.update(sasl_mechanism=MECHANISM, sasl_plain_username=USERNAME, sasl_plain_password=PASSWORD)
    return options


def input_records():
    return (line.split() for line in sys.stdin.buffer)


def print_record(partition, offset, key, value, headers):
    print(partition, offset, key.decode(), value.decode(), *(f"{name}={text.decode()}" for name, text in headers))


def run(*commands):
    """Calls the function that the first argument names."""
    logging.basicConfig()
    _, name, *words = sys.argv
    command = {command.__name__: command for command in commands}[name]
    result = command(*(int(word) if word.isdigit() else word for word in words))
    if asyncio.iscoroutine(result):
        asyncio.run(result)
