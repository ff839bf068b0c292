<!-- The jars that FlinkCount.java needs. ../install fetches them.
     Flink is the newest for which its Kafka connector is released, and slf4j the one that Flink logs to. -->
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>queen</groupId>
  <artifactId>flink-count</artifactId>
  <version>1</version>
  <dependencies>
    <dependency><groupId>org.apache.flink</groupId><artifactId>flink-clients</artifactId><version>2.2.1</version></dependency>
    <dependency><groupId>org.apache.flink</groupId><artifactId>flink-connector-base</artifactId><version>2.2.1</version></dependency>
    <dependency><groupId>org.apache.flink</groupId><artifactId>flink-connector-kafka</artifactId><version>5.0.0-2.2</version></dependency>
    <dependency><groupId>org.slf4j</groupId><artifactId>slf4j-simple</artifactId><version>1.7.36</version></dependency>
  </dependencies>
</project>
