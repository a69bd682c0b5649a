"""Authenticates with a Python client, sends a record and reads it back.

  python_login.py CLIENT METHOD ADDRESS TOPIC FOLDER SECRET

CLIENT is confluent (librdkafka) or pure (kafka-python). METHOD is tls (anonymous), mtls, PLAIN, SCRAM-SHA-256,
SCRAM-SHA-512 or OAUTHBEARER. SECRET is the password or token of the user alice, whose certificate is FOLDER/alice.pem.
"""
import sys

client, method, address, topic, folder, secret = sys.argv[1:]
authority, certificate = f"{folder}/ca.pem", f"{folder}/alice.pem"
value = f"{client} {method}".encode()


def confluent():
    from confluent_kafka import Consumer, Producer, TopicPartition

    problems = []
    settings = {"bootstrap.servers": address, "ssl.ca.location": authority, "error_cb": problems.append}
    if method == "tls":
        settings["security.protocol"] = "SSL"
    elif method == "mtls":
        settings |= {"security.protocol": "SSL", "ssl.certificate.location": certificate, "ssl.key.location": certificate}
    else:
        settings |= {"security.protocol": "SASL_SSL", "sasl.mechanisms": method}
        if method == "OAUTHBEARER":
            settings["oauth_cb"] = lambda _: (secret, 4e9)
        else:
            settings |= {"sasl.username": "alice", "sasl.password": secret}
    producer = Producer(settings)
    producer.poll(0)
    producer.produce(topic, value, partition=0, on_delivery=lambda error, _: problems.append(error) if error else None)
    for _ in range(100):
        if producer.flush(0.1) == 0 or problems:
            break
    if problems:
        sys.exit(f"refused: {problems[0].str()}")
    consumer = Consumer(settings | {"group.id": "unused", "auto.offset.reset": "earliest"})
    consumer.assign([TopicPartition(topic, 0, 0)])
    while True:
        record = consumer.poll(30)
        if record is None or record.error():
            sys.exit(f"nothing came: {record and record.error()}")
        if record.value() == value:
            return consumer.close()


def pure():
    from kafka import KafkaConsumer, KafkaProducer, TopicPartition
    from kafka.errors import KafkaError

    settings = {"bootstrap_servers": address, "ssl_cafile": authority}
    if method == "tls":
        settings["security_protocol"] = "SSL"
    elif method == "mtls":
        settings |= {"security_protocol": "SSL", "ssl_certfile": certificate, "ssl_keyfile": certificate}
    else:
        settings |= {"security_protocol": "SASL_SSL", "sasl_mechanism": method}
        if method == "OAUTHBEARER":
            from kafka.net.sasl.oauth import AbstractTokenProvider

            class Token(AbstractTokenProvider):
                def token(self):
                    return secret

            settings["sasl_oauth_token_provider"] = Token()
        else:
            settings |= {"sasl_plain_username": "alice", "sasl_plain_password": secret}
    try:
        producer = KafkaProducer(**settings)
    except KafkaError as error:
        sys.exit(f"refused: {error!r}")
    producer.send(topic, value, partition=0).get(timeout=30)
    producer.close()
    consumer = KafkaConsumer(consumer_timeout_ms=30000, auto_offset_reset="earliest", **settings)
    consumer.assign([TopicPartition(topic, 0)])
    if not any(record.value == value for record in consumer):
        sys.exit("nothing came")


{"confluent": confluent, "pure": pure}[client]()
