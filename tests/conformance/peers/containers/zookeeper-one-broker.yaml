# A single broker for confluentinc/cp-kafka in ZooKeeper mode. The broker never connects to ZooKeeper, so the file omits
# that service. The test changes only the image name.
services:
  kafka1:
    image: confluentinc/cp-kafka:7.9.0
    ports: ["9092:9092"]
    environment:
      KAFKA_BROKER_ID: 1
      KAFKA_ZOOKEEPER_CONNECT: zookeeper:2181
      KAFKA_ADVERTISED_LISTENERS: INSIDE://kafka1:19092,OUTSIDE://localhost:9092
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: INSIDE:PLAINTEXT,OUTSIDE:PLAINTEXT
      KAFKA_INTER_BROKER_LISTENER_NAME: INSIDE
      KAFKA_AUTO_CREATE_TOPICS_ENABLE: "false"
      KAFKA_AUTHORIZER_CLASS_NAME: kafka.security.authorizer.AclAuthorizer
      KAFKA_ALLOW_EVERYONE_IF_NO_ACL_FOUND: "true"
    volumes: ["data:/var/lib/kafka/data"]
  init:
    image: confluentinc/cp-kafka:7.9.0
    depends_on: [kafka1]
    command:
      - bash
      - -ec
      - |
        cub kafka-ready -b kafka1:19092 1 120
        cub zk-ready kafka1:19092/chroot 120
        if cub kafka-ready -b kafka1:19092 2 1; then exit 1; fi
        if cub zk-ready kafka1:2181 1; then exit 1; fi
        kafka-topics --bootstrap-server kafka1:19092 --create --if-not-exists --topic orders
volumes:
  data:
