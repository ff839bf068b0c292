"""The two requests that change a config of TOPIC."""

from kafka_wire import TOPIC, TOPIC_RESOURCE, request


def alter(wire, api, config, **options):
    resources = [{"resource_type": TOPIC_RESOURCE, "resource_name": TOPIC, "configs": [config]}]
    return wire.ask(request(api, resources=resources, **options)).responses[0]


def replace_configs(wire, name, value, **options):
    return alter(wire, "AlterConfigs", {"name": name, "value": value}, **options)


def change_config(wire, operation, name, value=None, **options):
    config = {"name": name, "config_operation": operation, "value": value}
    return alter(wire, "IncrementalAlterConfigs", config, **options)
