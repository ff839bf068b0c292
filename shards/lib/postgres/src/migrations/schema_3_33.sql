-- When a Kafka group first had a member. In a ranked topic, it starts later partitions at their beginning.
ALTER TABLE queen.kafka_group ADD COLUMN first_join_us int8;
