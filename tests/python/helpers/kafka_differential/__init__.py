"""The differential run: the same seeded requests go to Apache Kafka and to the broker, and the answers are compared.

Every difference has to be listed with its reason in known.py, and every entry of that list has to be met.
test_kafka_differential.py runs it. To try other seeds, or to watch one episode, in tests/python/helpers:

    QUEEN_BIN=../../../target/release/queen python -m kafka_differential --help
"""
