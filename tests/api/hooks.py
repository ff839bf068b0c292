"""What schemathesis changes in the requests that it generates: none of them waits for longer than a moment."""

import schemathesis

WAIT_MS = 10


@schemathesis.hook
def map_case(context, case):
    """Shortens every wait."""
    if isinstance(case.query, dict) and "wait" in case.query:
        case.query["timeout"] = WAIT_MS
    if isinstance(case.query, dict) and "maxWaitMs" in case.query:
        case.query["maxWaitMs"] = WAIT_MS
    if isinstance(case.body, dict):
        shorten(case.body)
        if isinstance(case.body.get("pop"), dict):
            shorten(case.body["pop"])
        for call in objects(case.body.get("requests")):
            shorten(call)
        for operation in objects(case.body.get("operations")):
            if "maxWaitMs" in operation:
                operation["maxWaitMs"] = WAIT_MS
    return case


def objects(value):
    """The objects in a member that should be a list of them."""
    return [element for element in value if isinstance(element, dict)] if isinstance(value, list) else []


def shorten(body):
    """Shortens the wait of a request, a fetch or a pop."""
    if "payload" in body or "wait" in body:
        body["timeout"] = WAIT_MS
    if "maxWaitMs" in body:
        body["maxWaitMs"] = WAIT_MS
