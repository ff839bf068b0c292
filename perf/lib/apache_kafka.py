"""Apache Kafka from its published jars: one node on free ports, with its data in a temporary directory.

The comparisons measure it, and the tests use it as an oracle. The jars also hold the Java client, Kafka's tools and
MirrorMaker 2.
"""

import base64
import pathlib
import subprocess
import tempfile
import uuid

from .harness.children import HOST, Child, Failed, free_port
from .need import need_java, target_dir

# The broker has the schemas and topic configs of Kafka 4.1, so the oracle is the last release of that line.
VERSION = "4.1.2"
# Share groups are only a preview in `VERSION`.
SHARE_VERSION = "4.4.0"
MODULES = {VERSION: ("kafka_2.13", "kafka-tools", "connect-mirror"), SHARE_VERSION: ("kafka_2.13", "kafka-tools")}

# The heap and the collector that Kafka's own start script chooses.
SERVER_OPTIONS = ("-Xms1g", "-Xmx1g", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20", "-XX:InitiatingHeapOccupancyPercent=35")

EVERY_NODE = {"process.roles": "broker,controller", "controller.listener.names": "CONTROLLER"}

# What a cluster of one node needs. Everything else keeps its default.
SINGLE_NODE = {
    "node.id": 1,
    "inter.broker.listener.name": "CLIENT",
    "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,CLIENT:PLAINTEXT",
    "offsets.topic.replication.factor": 1,
    "transaction.state.log.replication.factor": 1,
    "transaction.state.log.min.isr": 1,
    "share.coordinator.state.topic.replication.factor": 1,
    "share.coordinator.state.topic.min.isr": 1,
}


def jars(version=VERSION):
    """The directory of the jars. Fetches them with Maven if they are missing."""
    need_java()
    directory = target_dir() / "kafka" / f"jars-{version}"
    artifacts = [("org.apache.kafka", name, version) for name in MODULES[version]]
    artifacts.append(("org.slf4j", "slf4j-simple", "1.7.36"))
    named = {f"{name}-{number}.jar" for _, name, number in artifacts}
    if all((directory / name).exists() for name in named):
        return directory
    print(f"fetching Apache Kafka {version} into {directory}", flush=True)
    directory.mkdir(parents=True, exist_ok=True)
    coordinates = "<groupId>{}</groupId><artifactId>{}</artifactId><version>{}</version>".format
    dependencies = "".join(f"<dependency>{coordinates(*artifact)}</dependency>" for artifact in artifacts)
    with tempfile.TemporaryDirectory(dir=directory.parent) as scratch:
        pathlib.Path(scratch, "pom.xml").write_text(
            f"<project><modelVersion>4.0.0</modelVersion>{coordinates('queen', 'jars', 1)}"
            f"<dependencies>{dependencies}</dependencies></project>"
        )
        run(["mvn", "-q", "dependency:copy-dependencies", "-DincludeScope=runtime", "-DoutputDirectory=jars"], scratch)
        # The named ones come last, because they stand for all.
        for jar in sorted(pathlib.Path(scratch, "jars").iterdir(), key=lambda jar: jar.name in named):
            jar.rename(directory / jar.name)
    return directory


def java(main_class, *arguments, options=(), version=VERSION):
    """The command that runs a class from the jars. `options` are for the JVM."""
    return ["java", *options, "-cp", f"{jars(version)}/*", main_class, *map(str, arguments)]


def run(command, directory):
    done = subprocess.run(command, cwd=directory, stdin=subprocess.DEVNULL, capture_output=True, text=True)
    if done.returncode != 0:
        raise Failed(f"{' '.join(command)} failed:\n{done.stdout}{done.stderr}")


def format_cluster(directory: pathlib.Path, nodes: list[dict[str, str]], *arguments: str, version: str = VERSION) -> list[list[str]]:
    """Formats storage below `directory` for nodes with these properties, and returns the commands that start them.
    `arguments` are for the storage tool."""
    cluster_id = base64.urlsafe_b64encode(uuid.uuid4().bytes).decode().rstrip("=")
    commands = []
    for at, own in enumerate(nodes):
        properties = {**EVERY_NODE, "log.dirs": directory / f"kafka-{at}", **own}
        file = directory / f"kafka-{at}.properties"
        file.write_text("".join(f"{name}={value}\n" for name, value in properties.items()))
        run(java("kafka.tools.StorageTool", "format", f"--cluster-id={cluster_id}", "-c", file, *arguments, version=version), directory)
        commands.append(java("kafka.Kafka", file, options=SERVER_OPTIONS, version=version))
    return commands


class ApacheKafka(Child):
    """A node that is ready for clients at `address`. `properties` override its settings; `cpu` confines it."""

    def __init__(self, properties=None, cpu=None, version=VERSION):
        self.version = version
        self.port = free_port()
        self.address = f"{HOST}:{self.port}"
        self._scratch = tempfile.TemporaryDirectory(prefix="kafka-")
        super().__init__("Apache Kafka", self._format_storage(properties or {}), cpu=cpu)
        self.wait_until_started()

    def wait_until_started(self):
        self.wait_until_ready(lambda: "Kafka Server started" in self.output_text())

    def close(self):
        """Kills it and deletes its data."""
        self.kill()
        self._scratch.cleanup()

    def _format_storage(self, properties):
        """Prepares the data directory and returns the command that starts the node."""
        controller = f"{HOST}:{free_port()}"
        properties = {
            **SINGLE_NODE,
            "controller.quorum.voters": f"1@{controller}",
            "listeners": f"CLIENT://{self.address},CONTROLLER://{controller}",
            **properties,
        }
        return format_cluster(pathlib.Path(self._scratch.name), [properties], version=self.version)[0]
