"""The description of the HTTP API that the broker serves."""

import pytest
from openapi_spec_validator import validate


@pytest.mark.early
async def test_the_description_is_valid_openapi(broker):
    validate(broker.get("/openapi.json"))
