"""Drives clients/python for the conformance suite. ../README.md has the protocol."""

import asyncio
import contextlib
import dataclasses
import json
import logging
import os
import re
import ssl
import sys
import time
from pathlib import Path
from typing import Any

from queen_client import Client, Error, Message, Push, WorkerError, current_call


def emit(**line: object) -> None:
    print(json.dumps(line), flush=True)


def keywords(members: dict[str, Any]) -> dict[str, Any]:
    """The client's names, and seconds."""
    named = {re.sub("[A-Z]", lambda letter: f"_{letter[0].lower()}", name): value for name, value in members.items()}
    return {name.removesuffix("_ms"): value / 1000 if name.endswith("_ms") else value for name, value in named.items()}


class Events(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        emit(event="log", text=self.format(record))


class Driver:
    def __init__(self, options: dict[str, Any]) -> None:
        if "ca_file" in options:
            options["tls"] = ssl.create_default_context(cafile=options.pop("ca_file"))
        if "token_file" in options:
            options["token"] = Path(options.pop("token_file")).read_text
        if "headers" in options:
            options["headers"] = options["headers"].copy
        self.client = Client(**options, on_broker_change=lambda old, new: emit(event="broker", to=new, **{"from": old}))
        self.messages: dict[str, Message] = {}

    async def act(self, payload: Any, message: Message | None) -> None:
        script, why = payload if isinstance(payload, dict) else {}, "done"
        try:
            if "sleepMs" in script:
                with contextlib.suppress(TimeoutError):
                    await asyncio.wait_for((message.lease_lost if message else asyncio.Event()).wait(), script["sleepMs"] / 1000)
                    why = "leaseLost"
            time.sleep(script.get("blockMs", 0) / 1000)  # noqa: ASYNC251 - that is the test
            if "blockOn" in script:
                Path(script["blockOn"]).read_bytes()
            if script.get("exit"):
                os._exit(1)
            if "throws" in script:
                raise RuntimeError(script["throws"])
            if "fails" in script:
                raise WorkerError(script["fails"], "as asked")
            if message and "passOn" in script:
                await self.client.transaction(acks=[message], pushes=[Push(script["passOn"], payload)])
        except asyncio.CancelledError:
            why = "cancelled"
            raise
        finally:
            emit(event="ended", payload=payload, why=why)

    async def on_call(self, payload: Any) -> Any:
        emit(event="started", payload=payload, headers=current_call().headers)
        await self.act(payload, None)
        return payload

    async def echo(self, payload: Any) -> Any:
        return payload

    async def on_job(self, message: Message) -> None:
        emit(event="started", payload=message.payload, headers=message.headers, attempts=message.attempts)
        await self.act(message.payload, message)

    async def result(self, op: str, given: dict[str, Any]) -> Any:
        if op in ("serve", "work"):
            given["handler"] = self.on_call if op == "serve" else self.on_job
        elif op == "echo":
            op, given["handler"] = "serve", self.echo
        elif op in ("ack", "nack"):
            given["message"] = self.messages[given["message"]]
        elif op == "transaction":
            given["acks"] = [self.messages[name] for name in given.get("acks", [])]
            given["pushes"] = [Push(**keywords(push)) for push in given.get("pushes", [])]
        elif op == "configure":
            given |= given.pop("options")
        [method] = keywords({op: None})
        result = await getattr(self.client, method)(**given)
        if op == "pop":
            self.messages |= {message.id: message for message in result}
            return [{name: getattr(it, name) for name in ("payload", "headers", "partition", "id", "attempts")} for it in result]
        return [dataclasses.asdict(letter) for letter in result] if op == "deadLetters" else result

    async def run(self, command: dict[str, Any]) -> None:
        number, op = command.pop("id"), command.pop("op")
        try:
            emit(id=number, ok=await self.result(op, keywords(command)))
        except Error as error:
            more = {"reason": error.reason, "workerCode": getattr(error, "worker_code", None)}
            emit(id=number, error={"code": error.code, "message": error.message} | {name: it for name, it in more.items() if it})
        except (TypeError, ValueError) as error:
            emit(id=number, error={"code": "invalid", "message": str(error)})


async def main() -> None:
    logging.getLogger("queen_client").addHandler(Events())
    options = keywords(json.loads(sys.argv[1]))
    stops_at_signal, driver = options.pop("stops_at_signal", False), Driver(options)
    lines, tasks = asyncio.StreamReader(limit=1 << 26), set()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    if stops_at_signal:
        driver.client.close_on_signal()
    async for line in lines:
        command = json.loads(line)
        is_last = stops_at_signal and command["op"] in ("serve", "work")
        tasks.add(task := asyncio.create_task(driver.run(command)))
        task.add_done_callback(tasks.discard)
        if is_last:
            return await task
    os._exit(0)


asyncio.run(main())
