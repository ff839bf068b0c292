"""What OpenAPI Generator needs of the description, so that its clients in Go and TypeScript compile."""

import re

from perf.lib.place import ROOT


def schemas(value):
    """Every object in the description, except the forms of an `anyOf`, whose own objects are included."""
    if isinstance(value, dict):
        yield value
        for name, inner in value.items():
            for part in inner if name == "anyOf" else [inner]:
                yield from list(schemas(part))[name == "anyOf":]
    elif isinstance(value, list):
        for inner in value:
            yield from schemas(inner)


def test_no_type_is_null_alone_and_the_manual_maps_the_operations_that_collide_with_a_type(broker):
    description = broker.get("/openapi.json")
    assert not [schema for schema in schemas(description) if schema.get("type") == "null"]
    # typescript-fetch names the parameters of an operation after it.
    types = {name.lower() for name in description["components"]["schemas"]}
    operations = [operation["operationId"] for path in description["paths"].values() for operation in path.values()]
    colliding = {name for name in operations if f"{name.replace('_', '')}request" in types}
    [mappings] = re.findall(r"--operation-id-name-mappings (\S+)", (ROOT / "docs/guide/clients.md").read_text())
    assert colliding <= {mapping.split("=")[0] for mapping in mappings.split(",")} <= set(operations)
