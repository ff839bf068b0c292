"""Starts clusters of three with TLS and a login: of this broker, of Apache Kafka, and of NATS with JetStream."""

# Most modules here have no types.
# mypy: allow-untyped-calls

import contextlib
import dataclasses
import functools
import json
import pathlib
import socket
import ssl
import subprocess

from . import apache_kafka
from .harness.broker import Broker, environment, local_settings, mesh_settings
from .harness.children import HOST, Child, Failed, Process, free_ports

SIZE = 3
USER = "bench"
PASSWORD = "known-to-the-bench"
OPERATOR_KEY = "the-key-of-the-operator-of-this-bench"


@dataclasses.dataclass
class Cluster:
    """Running servers, and the flags with which loadgen gets in, by the scheme of its targets."""

    servers: list[Process]
    flags: dict[str, list[str]]


class SecuredServers:
    """Has the files of clusters in `directory`, and ends their servers with `running`."""

    def __init__(self, running: contextlib.ExitStack, directory: pathlib.Path) -> None:
        self.running, self.directory = running, directory
        self.ca, self.certificate, self.key = (directory / name for name in ("ca.pem", "cert.pem", "key.pem"))
        new = "openssl req -x509 -days 2 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
        apache_kafka.run(f"{new} -subj /CN=ca -addext keyUsage=keyCertSign -keyout ca.key -out ca.pem".split(), directory)
        leaf = f"-addext subjectAltName=IP:{HOST} -addext basicConstraints=CA:FALSE -keyout key.pem -out cert.pem"
        apache_kafka.run(f"{new} -subj /CN=server -CA ca.pem -CAkey ca.key {leaf}".split(), directory)
        self.password_file = self.file("password", PASSWORD)
        self.login = ["--user", USER, "--password-file", self.password_file]

    def file(self, name: str, text: str) -> str:
        path = self.directory / name
        path.write_text(text)
        return str(path)

    def start(self, name: str, command: list[str]) -> Process:
        server = Child(name, command, environment())
        self.running.callback(server.kill)
        return server

    def ports(self) -> list[int]:
        """One for each server."""
        return free_ports(SIZE, self.running)

    def targets(self, scheme: str, ports: list[int]) -> list[str]:
        return ["--target", ",".join(f"{scheme}://{HOST}:{port}" for port in ports), "--ca-file", str(self.ca)]

    def queen(self, program: str, database: dict[str, str]) -> Cluster:
        """The user may use only what has loadgen's names."""
        http, kafka = self.ports(), self.ports()
        shared = database | {
            "QUEEN_USERS": "true",
            "QUEEN_OPERATOR_KEY": OPERATOR_KEY,
            "QUEEN_MESH_ADVERTISE_HOST": HOST,
            "QUEEN_PEER_TLS_CA": str(self.ca),
            "QUEEN_KAFKA_SASL": "scram-sha-512",
            # The brokers share their cores.
            "QUEEN_SPIN_US": "0",
        }
        for prefix in "QUEEN_TLS", "QUEEN_KAFKA_TLS":
            shared |= {f"{prefix}_CERT": str(self.certificate), f"{prefix}_KEY": str(self.key)}
        names, servers = [f"queen-{at + 1}" for at in range(SIZE)], []
        for at, mesh in enumerate(mesh_settings(names)):
            own = local_settings(self.directory / names[at], http[at]) | mesh | {"QUEEN_KAFKA_NODE_ID": str(at + 1)}
            servers.append(Broker(names[at], [program, "--kafka", f"{HOST}:{kafka[at]}"], shared | own))
            servers[at].start()
            self.running.callback(servers[at].kill)
        for server in servers:
            server.wait_for_members(names)

        def call(port: int, key: str, route: str, body: object = None) -> str:
            command = ["curl", "-sf", "--cacert", str(self.ca), "--oauth2-bearer", key, f"https://{HOST}:{port}{route}"]
            command += ["-d", json.dumps(body)] if body else []
            return subprocess.run(command, capture_output=True, text=True, check=False).stdout

        operate = functools.partial(call, http[0], OPERATOR_KEY)
        servers[0].wait_until(lambda: operate("/readyz"))
        rule = {"principal": f"User:{USER}", "pattern": "prefixed"}
        rules = [rule | {"operation": "all", "resourceType": "topic", "name": "lg-"}]
        rules += [rule | {"operation": "read", "resourceType": "group", "name": name} for name in ("g", "__QUEUE_MODE__")]
        if not operate("/api/v1/access/rules", {"rules": rules}):
            raise Failed(f"the rules were refused:\n{servers[0].output_text()}")
        key = json.loads(operate("/api/v1/access/users", {"name": USER, "apiKey": True, "password": PASSWORD}))["apiKey"]
        servers[0].wait_until(lambda: all(call(port, key, "/auth/me") for port in http))
        flags = {
            "https": [*self.targets("https", http), "--token-file", self.file("api-key", key)],
            "kafka": self.targets("kafka+tls", kafka) + self.login,
        }
        return Cluster([*servers], flags)

    def kafka(self) -> Cluster:
        """Each node is a broker and a controller. An acknowledgement needs two replicas."""
        clients, peers, controllers = self.ports(), self.ports(), self.ports()
        shared = {
            "controller.quorum.voters": ",".join(f"{at}@{HOST}:{port}" for at, port in enumerate(controllers)),
            "inter.broker.listener.name": "PEER",
            "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PEER:PLAINTEXT,CLIENT:SASL_SSL",
            "sasl.enabled.mechanisms": "SCRAM-SHA-512",
            "listener.name.client.scram-sha-512.sasl.jaas.config": "org.apache.kafka.common.security.scram.ScramLoginModule required;",
            "ssl.keystore.type": "PEM",
            "ssl.keystore.location": self.file("keystore.pem", self.key.read_text() + self.certificate.read_text()),
            "min.insync.replicas": "2",
        }
        nodes = []
        for at in range(SIZE):
            listeners = f"CLIENT://{HOST}:{clients[at]},PEER://{HOST}:{peers[at]},CONTROLLER://{HOST}:{controllers[at]}"
            nodes.append(shared | {"node.id": str(at), "listeners": listeners})
        commands = apache_kafka.format_cluster(self.directory, nodes, "--add-scram", f"SCRAM-SHA-512=[name={USER},password={PASSWORD}]")
        servers = [self.start("Apache Kafka", command) for command in commands]
        for server in servers:
            server.wait_for_output("Kafka Server started")
        return Cluster(servers, {"kafka": self.targets("kafka+tls", clients) + self.login})

    def jetstream(self, program: str) -> Cluster:
        clients, routes, monitors = self.ports(), self.ports(), self.ports()
        servers = []
        for at in range(SIZE):
            config = {
                "server_name": f"nats-{at}",
                "listen": f"{HOST}:{clients[at]}",
                "http": f"{HOST}:{monitors[at]}",
                "tls": {"cert_file": str(self.certificate), "key_file": str(self.key)},
                "authorization": {"user": USER, "password": PASSWORD},
                "jetstream": {"store_dir": str(self.directory / f"nats-{at}")},
                "cluster": {"name": "bench", "listen": f"{HOST}:{routes[at]}", "routes": [f"nats://{HOST}:{port}" for port in routes]},
            }
            servers.append(self.start("NATS", [program, "-c", self.file(f"nats-{at}.conf", json.dumps(config, indent=1))]))
        health = ["curl", "-sf", "--fail-early", *(f"http://{HOST}:{port}/healthz" for port in monitors)]
        for server, port in zip(servers, clients, strict=True):
            server.wait_until(lambda: subprocess.run(health, capture_output=True, check=False).returncode == 0)
            server.wait_until(functools.partial(self._serves_jetstream, port))
        return Cluster(servers, {"nats": self.targets("nats+tls", clients) + self.login})

    def _serves_jetstream(self, port: int) -> bool:
        """Only the cluster's leader answers the API. A request that does not reach it is dropped without an error."""
        login = json.dumps({"user": USER, "pass": PASSWORD, "verbose": False})
        with contextlib.suppress(OSError), socket.create_connection((HOST, port), timeout=2) as plain:
            # The server's greeting comes before TLS.
            with plain.makefile("rb") as greeting:
                greeting.readline()
            with ssl.create_default_context(cafile=self.ca).wrap_socket(plain, server_hostname=HOST) as secure, secure.makefile("rb") as lines:
                secure.sendall(f"CONNECT {login}\r\nSUB reply 1\r\nPUB $JS.API.INFO reply 0\r\n\r\n".encode())
                return any(b'"error":' not in line for line in lines if b"account_info_response" in line)
        return False
