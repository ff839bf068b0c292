-- The generation at which a Kafka group last had the type `consumer`. It has that type while this is its generation.
-- An older broker does not know the column, and raises the generation when classic members join.
ALTER TABLE queen.kafka_group ADD COLUMN consumer_generation int4;
