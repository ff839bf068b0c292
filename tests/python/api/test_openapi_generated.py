"""Generated requests, valid and not, whose answers /openapi.json has to describe."""

import os
import subprocess

import pytest
from budget import SEED

from perf.lib.place import ROOT

SLICES = 24


@pytest.mark.full
@pytest.mark.parametrize("first", range(SLICES))
def test_the_answers_to_generated_requests_are_described(broker, tmp_path, first):
    paths = sorted(broker.get("/openapi.json")["paths"])[first::SLICES]
    assert paths
    command = ["schemathesis", "run", f"{broker.url}/openapi.json", *(f"--include-path={path}" for path in paths)]
    command += ["--checks=content_type_conformance,response_schema_conformance", "--phases=examples,coverage,fuzzing"]
    command += ["--max-examples=50", f"--seed={SEED}", "--generation-database=none", "--warnings=off"]
    hooks = {"PYTHONPATH": str(ROOT), "SCHEMATHESIS_HOOKS": "tests.api.hooks"}
    subprocess.run(command, env=os.environ | hooks, cwd=tmp_path, check=True)
