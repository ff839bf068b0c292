"""The broker as a process, and the settings that join brokers into a cluster."""

import os
from collections.abc import Iterable, Mapping, Sequence

from .children import HOST, Process, free_ports

MESH_SECRET = "what all of them know"


def environment(**settings: str) -> dict[str, str]:
    """The environment of this process, with only these settings for the broker."""
    of_brokers = ("QUEEN_", "PG_", "DATABASE_URL", "DB_POOL_SIZE", "JWT_", "LOG_LEVEL")
    return {name: value for name, value in os.environ.items() if not name.startswith(of_brokers)} | settings


def local_settings(data_dir: object, port: int = 0) -> dict[str, str]:
    """What every broker has. With port 0 it picks a free one."""
    return {"PORT": str(port), "QUEEN_BIND_ADDR": HOST, "QUEEN_DATA_DIR": str(data_dir)}


def address_settings(port: int) -> dict[str, str]:
    """Kafka's address, for a broker or a facade."""
    return dict.fromkeys(("QUEEN_KAFKA_ADDR", "QUEEN_KAFKA_ADVERTISED_ADDR"), f"{HOST}:{port}")


def kafka_settings(port: int) -> dict[str, str]:
    return {"QUEEN_KAFKA": "true"} | address_settings(port)


def peer_list(ports: Iterable[int | str], host: str = HOST) -> str:
    return ",".join(f"{host}:{port}" for port in ports)


def member_settings(name: str, mesh_port: int) -> dict[str, str]:
    """For a member that gets its peers and its secret in another way."""
    return {"QUEEN_SERVER_ID": name, "QUEEN_MESH_PORT": str(mesh_port), "QUEEN_MESH_BIND_ADDR": HOST}


def mesh_settings(names: Sequence[str], *, host: str = HOST, lists_itself: bool = False) -> list[dict[str, str]]:
    """The settings of each member of a mesh. With `lists_itself` all have the same list of peers, as in the manual."""
    ports = free_ports(len(names))
    members = []
    for name, own in zip(names, ports, strict=True):
        peers = peer_list((port for port in ports if lists_itself or port != own), host)
        members.append(member_settings(name, own) | {"QUEEN_MESH_PEERS": peers, "QUEEN_SYNC_SECRET": MESH_SECRET})
    return members


class Broker(Process):
    """A broker that has not started yet. `settings` may be changed before each start."""

    def __init__(self, name: str, command: Iterable[object], settings: Mapping[str, str], cpu: int | str | None = None) -> None:
        super().__init__(name, command, cpu)
        self.settings = dict(settings)

    def environment(self) -> Mapping[str, str]:
        return environment(**self.settings)

    def wait_for_members(self, names: Iterable[str]) -> None:
        self.wait_for_output("members: " + ", ".join(names))
