"""An HTTP client that checks every answer against /openapi.json, and remembers what of it was seen.

The published schemas allow further members. Here they do not, so that no member stays without a description.
"""

import json
import re
import urllib.error
import urllib.request

from conftest import TIMEOUT_S
from jsonschema import Draft202012Validator
from jsonschema.exceptions import best_match

JSON = "application/json"
NO_SUCH_ROUTE = {"default": {"content": {JSON: {"schema": {"$ref": "#/components/schemas/Error"}}}}}


class Description:
    """An OpenAPI document, and the operations and members in it that answers have shown."""

    def __init__(self, document):
        self._components = document["components"]["schemas"]
        self._responses = {
            (method.upper(), path): operation["responses"]
            for path, methods in document["paths"].items()
            for method, operation in methods.items()
        }
        self._seen_answers, self._seen_members = set(), set()

    def check(self, method, path, status, media_type, body):
        """Fails unless this is an answer that the document describes."""
        operation = method, self._template(method, path)
        responses = self._responses.get(operation, NO_SUCH_ROUTE)
        response = responses.get(str(status), responses["default"] if status >= 400 else None)
        assert response is not None, f"{method} {path}: the status {status} is not described"
        if "content" not in response:
            assert not body, f"{method} {path}: a {status} with a body"
            media_type = None
        else:
            assert media_type in response["content"], f"{method} {path}: {media_type} is not described"
        if media_type == JSON:
            schema, value = self._strict(response["content"][JSON]["schema"]), json.loads(body)
            fault = first_fault(schema, value)
            assert not fault, f"{method} {path}, {status}: {fault}"
            self._seen_members.update(members_in(value, schema))
        self._seen_answers.add((*operation, str(status), media_type))

    def unseen_answers(self):
        """The answers below 400 that `check` has not had, in each of their media types."""
        described = {
            (*operation, status, media_type)
            for operation, responses in self._responses.items()
            for status, response in responses.items()
            for media_type in response.get("content", [None])
            if status < "400"
        }
        return described - self._seen_answers

    def unseen_members(self):
        """The members that `check` has not had, such as `Queue.messages.total`. `[]` stands for an array's elements."""
        shapes = (self._strict({"$ref": name}) for name in self._components)
        return {member for shape in shapes for member in members_of(shape)} - self._seen_members

    def example_faults(self):
        """What is wrong with each example, by operation. It is `None` for a right one."""
        return {
            operation: first_fault(self._strict(content["schema"]), content["example"])
            for operation, responses in self._responses.items()
            for response in responses.values()
            for content in response.get("content", {}).values()
            if "example" in content
        }

    def _template(self, method, path):
        """The path in the document that a request is for: the one with the fewest variables, if any."""
        templates = (template for own, template in self._responses if own == method)
        fitting = [one for one in templates if re.fullmatch(re.sub(r"\{\w+\}", "[^/]+", one), path)]
        return min(fitting, key=lambda template: template.count("{"), default=None)

    def _strict(self, schema):
        """A schema that allows no further members. Components are copied in, with their names as titles."""
        if "$ref" in schema:
            name = schema["$ref"].rpartition("/")[2]
            return self._strict(self._components[name]) | {"title": name}
        strict = schema | {key: self._strict(schema[key]) for key in ("items", "additionalProperties") if key in schema}
        if "anyOf" in schema:
            strict["anyOf"] = [self._strict(form) for form in schema["anyOf"]]
        if "properties" in schema:
            strict["properties"] = {name: self._strict(member) for name, member in schema["properties"].items()}
            strict["additionalProperties"] = False
        return strict


def first_fault(schema, value):
    validator = Draft202012Validator(schema, format_checker=Draft202012Validator.FORMAT_CHECKER)
    error = best_match(validator.iter_errors(value))
    return error and "; ".join(f"{cause.json_path}: {cause.message}" for cause in error.context or [error])


def members_of(schema, place=""):
    """The members that a strict schema describes."""
    place = schema.get("title", place)
    for form in schema.get("anyOf", []):
        yield from members_of(form, place)
    for name, member in schema.get("properties", {}).items():
        yield f"{place}.{name}"
        yield from members_of(member, f"{place}.{name}")
    if element := schema.get("items") or schema.get("additionalProperties"):
        yield f"{place}[]"
        yield from members_of(element, f"{place}[]")


def members_in(value, schema, place=""):
    """The members that a valid value has, named as in `members_of`."""
    place = schema.get("title", place)
    for form in schema.get("anyOf", []):
        if not first_fault(form, value):
            yield from members_in(value, form, place)
    for name in value if "properties" in schema else []:
        yield f"{place}.{name}"
        yield from members_in(value[name], schema["properties"][name], f"{place}.{name}")
    if element := schema.get("items") or schema.get("additionalProperties"):
        for one in value.values() if isinstance(value, dict) else value:
            yield f"{place}[]"
            yield from members_in(one, element, f"{place}[]")


class Client:
    """Sends requests to a broker. A target that does not begin with a slash is below /api/v1/."""

    def __init__(self, description, broker, token=None):
        self.description, self.broker = description, broker
        self._headers = {"Authorization": f"Bearer {token}"} if token else {}

    def send(self, method, target, body=None, headers=None):
        """Returns the status, the headers and the JSON or text of the answer, after the description has checked it."""
        target = target if target.startswith("/") else f"/api/v1/{target}"
        data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        request = urllib.request.Request(self.broker.url + target, data, self._headers | (headers or {}), method=method)
        try:
            response = urllib.request.urlopen(request, timeout=TIMEOUT_S)
        except urllib.error.HTTPError as error:
            response = error
        with response:
            text, media_type = response.read().decode(), response.headers.get_content_type()
        self.description.check(method, target.partition("?")[0], response.status, media_type, text)
        return response.status, response.headers, json.loads(text) if text and media_type == JSON else text

    def call(self, method, target, body=None, status=None, headers=None):
        """Returns the body of the answer, which must have this status, or else one of success."""
        actual, _, answer = self.send(method, target, body, headers)
        assert actual == status if status else actual < 300, f"{method} {target}: {actual} {answer}"
        return answer

    def get(self, target, **options):
        return self.call("GET", target, **options)

    def post(self, target, body=None, **options):
        return self.call("POST", target, body, **options)

    def put(self, target, body, **options):
        return self.call("PUT", target, body, **options)

    def delete(self, target, body=None, **options):
        return self.call("DELETE", target, body, **options)
