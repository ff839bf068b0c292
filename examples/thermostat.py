"""A thermostat and a sensor, as Rembus components: one has a method and listens, the other calls and publishes.

Start a broker, then run `pip install rembus` and `python3 examples/thermostat.py`. REMBUS_BASE_URL is the broker's address
if it is not ws://localhost:6632.
"""

import asyncio
import os

import rembus

BROKER = os.environ.get("REMBUS_BASE_URL", "ws://localhost:6632")
ROOM = "example-kitchen"


async def main():
    target, heating = 21, asyncio.Queue()

    async def set_target(celsius):
        nonlocal target
        before, target = target, celsius
        return before

    async def temperature(celsius):
        await heating.put("on" if celsius < target else "off")

    thermostat = await rembus.component(f"{BROKER}/{ROOM}-thermostat")
    await thermostat.expose(set_target, f"{ROOM}/set_target")
    # The topic is the function's name.
    await thermostat.subscribe(temperature)
    await thermostat.reactive()

    sensor = await rembus.component(f"{BROKER}/{ROOM}-sensor")
    assert await sensor.rpc(f"{ROOM}/set_target", 19) == 21
    for celsius, expected in ((18.5, "on"), (19.5, "off")):
        await sensor.publish("temperature", celsius)
        state = await asyncio.wait_for(heating.get(), 30)
        print(f"{celsius} degrees: heating {state}")
        assert state == expected
    await sensor.close()
    await thermostat.close()


asyncio.run(main())
