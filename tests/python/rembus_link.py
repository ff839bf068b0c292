"""A Rembus link that is driven by hand, frame by frame."""

import asyncio
import contextlib
import os
import time

import cbor2
import websockets
from conftest import TIMEOUT_S

IDENTITY, PUBLICATION, CALL, COMMAND, RESPONSE, ACK, ACK2 = range(7)
UNREGISTER, REGISTER, ATTESTATION = 9, 10, 11

# The flags of a publication.
ACKED, ONCE, SLOT = 0x10, 0x30, 0x40

OK, REFUSED, CHALLENGE, FAILED = 0, 10, 11, 40
UNKNOWN_METHOD, UNAVAILABLE, ONLY_CALLER, UNKNOWN_TARGET, TARGET_AWAY, UNKNOWN_COMMAND = range(42, 48)
NAME_TAKEN = 60

# The id of the challenge with which a broker begins if keys are required.
FIRST_CHALLENGE = bytes([0xEF, 0xBE, 0xAD, 0xDE, 0x78, 0x56, 0x34, 0x12])

WAIT_S = TIMEOUT_S
# After this time without an ack, brokers and components send a publication again.
RESEND_S = 2


def url(broker, name=None):
    """The address of a component. Without a name it is anonymous."""
    return broker.url.replace("http", "ws") + (f"/{name}" if name else "")


def new_id():
    return os.urandom(8)


def without_resends(heard, since):
    """What was heard of publications that were sent after `since`. Copies count until it is late enough for a resend."""
    if time.monotonic() - since < RESEND_S:
        return list(heard)
    return [value for at, value in enumerate(heard) if value not in heard[:at]]


class Link:
    """One link. Frames that a method does not wait for stay in `frames`."""

    def __init__(self, socket):
        self.socket = socket
        self.frames = []

    @classmethod
    async def open(cls, broker, name=None, **options):
        link = cls(await websockets.connect(url(broker), max_size=None, ping_interval=None, **options))
        if name:
            assert (await link.identify(name))[2] == OK
        return link

    async def send(self, *frame):
        await self.socket.send(cbor2.dumps(list(frame)))

    async def receive(self, wait_s=WAIT_S):
        """The next frame, or None if nothing arrives in time."""
        if self.frames:
            return self.frames.pop(0)
        try:
            return cbor2.loads(await asyncio.wait_for(self.socket.recv(), wait_s))
        except asyncio.TimeoutError:
            return None

    async def receive_kind(self, kind, wait_s=WAIT_S):
        """The next frame of a kind."""
        others = []
        while True:
            frame = await self.receive(wait_s)
            if frame is None or frame[0] & 15 == kind:
                self.frames = others + self.frames
                return frame
            others.append(frame)

    async def ask(self, kind, *rest):
        """Sends a frame with a new id, and returns the response."""
        request = new_id()
        await self.send(kind, request, *rest)
        others = []
        while True:
            frame = await self.receive()
            assert frame is not None, f"no response to {rest}"
            if frame[0] == RESPONSE and frame[1] == request:
                self.frames = others + self.frames
                return frame
            others.append(frame)

    async def identify(self, name, meta=None):
        return await self.ask(IDENTITY, name, meta or {})

    async def command(self, command, topic="__config__", **members):
        return await self.ask(COMMAND, topic, {"cmd": command, **members})

    async def call(self, topic, *args, target=None):
        return await self.ask(CALL, topic, target, list(args))

    async def ack(self, publication):
        """Acks a publication, and drops the copies that the broker has sent before it had the ack."""
        await self.send(ACK, publication[1])
        await self.call("rid")
        self.frames = [frame for frame in self.frames if frame != publication]

    async def close_code(self):
        """Waits until the broker closes the link."""
        while not self.frames and await self._is_open():
            pass
        return self.socket.close_code

    async def _is_open(self):
        try:
            await asyncio.wait_for(self.socket.recv(), WAIT_S)
            return True
        except websockets.ConnectionClosed:
            return False


async def has_route(broker, method):
    """Whether a broker tells a new component of a method."""
    link = await Link.open(broker)
    with contextlib.closing(link.socket.transport):
        return method in (await link.identify(new_id().hex()))[3][0]
