<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>peer</groupId>
  <artifactId>rocketmq-peer-release</artifactId>
  <version>1</version>
  <packaging>pom</packaging>
  <description>The jars needed to run the servers of another release of Apache RocketMQ, which -Drocketmq.version selects.</description>
  <properties>
    <rocketmq.version>4.9.7</rocketmq.version>
  </properties>
  <dependencies>
    <dependency><groupId>org.apache.rocketmq</groupId><artifactId>rocketmq-namesrv</artifactId><version>${rocketmq.version}</version></dependency>
    <dependency><groupId>org.apache.rocketmq</groupId><artifactId>rocketmq-broker</artifactId><version>${rocketmq.version}</version></dependency>
  </dependencies>
  <profiles>
    <profile>
      <id>proxy</id>
      <dependencies>
        <dependency><groupId>org.apache.rocketmq</groupId><artifactId>rocketmq-proxy</artifactId><version>${rocketmq.version}</version></dependency>
      </dependencies>
    </profile>
  </profiles>
</project>
