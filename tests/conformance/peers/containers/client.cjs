// Starts the image with Testcontainers' Kafka module, then produces and consumes a record.
const assert = require("node:assert");
const { KafkaContainer } = require("@testcontainers/kafka");
const { Kafka, logLevel } = require("kafkajs");

async function main() {
  // Podman 4.3 lists the image's port 9092 as published even if it is not, and the module would wait for it.
  const container = await new KafkaContainer("thalweg-kafka:8.4.0").withExposedPorts(9092).start();
  const address = `${container.getHost()}:${container.getMappedPort(9093)}`;
  const kafka = new Kafka({ brokers: [address], logLevel: logLevel.NOTHING, retry: { retries: 10 } });
  const [producer, consumer] = [kafka.producer(), kafka.consumer({ groupId: "test" })];
  await Promise.all([producer.connect(), consumer.connect()]);
  await producer.send({ topic: "events", messages: [{ value: "hello" }] });
  await consumer.subscribe({ topic: "events", fromBeginning: true });
  const value = await new Promise((resolve) => consumer.run({ eachMessage: async ({ message }) => resolve(message.value) }));
  assert.equal(value.toString(), "hello");
  await Promise.all([producer.disconnect(), consumer.disconnect()]);
  await container.stop();
  console.log(`${address}: produced and consumed 1 record`);
}

main();
