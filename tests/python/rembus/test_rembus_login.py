"""What a Rembus component may send before it has proved its name, and after."""

import asyncio

import rembus
from rembus_fixtures import home, start  # noqa: F401
from rembus_link import Link, url


async def test_large_messages_pass_once_a_name_is_proved(start):  # noqa: F811
    broker = start(QUEEN_REMBUS_PIN="1234", QUEEN_REMBUS_AUTHENTICATED="true")
    stranger = await Link.open(broker)
    await stranger.socket.send(b"x" * 100_000)
    assert await stranger.close_code() == 1009
    await asyncio.to_thread(rembus.register, url(broker, "ann"), "1234", rembus.SIG_ECDSA)
    ann = await rembus.component(url(broker, "ann"), authenticated=True)
    assert await ann.rpc("rid", b"x" * 1_000_000) == "broker"
    await ann.close()
