"""Encodes and decodes records with confluent-kafka's serializers.

  python_schemas.py REGISTRY write BROKER TOPIC..   sends one ride to each topic; its suffix selects the format
  python_schemas.py REGISTRY read BROKER TOPIC..    prints the ride in each topic
  python_schemas.py REGISTRY encode WRITER TOPIC..  prints a line `TOPIC HEX` for each topic
  python_schemas.py REGISTRY decode                 reads such lines and prints each ride
"""
import json
import sys

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory

registry, what, *arguments = sys.argv[1:]
broker, *topics = arguments or [None]
client = SchemaRegistryClient({"url": registry})

avro = json.dumps({"type": "record", "name": "Ride", "fields": [{"name": "city", "type": "string"}, {"name": "km", "type": "int"}]})
schema = json.dumps({"title": "Ride", "type": "object", "properties": {"city": {"type": "string"}, "km": {"type": "integer"}}})

file = descriptor_pb2.FileDescriptorProto(name="ride.proto", package="rides", syntax="proto3")
message = file.message_type.add(name="Ride")
message.field.add(name="city", number=1, type=9, label=1)
message.field.add(name="km", number=2, type=5, label=1)
descriptor_pool.Default().Add(file)
Ride = message_factory.GetMessageClass(descriptor_pool.Default().FindMessageTypeByName("rides.Ride"))

old = {"use.deprecated.format": False}
formats = {
    "avro": (AvroSerializer(client, avro), AvroDeserializer(client), dict, lambda ride: ride),
    "json": (JSONSerializer(schema, client), JSONDeserializer(schema, schema_registry_client=client), dict, lambda ride: ride),
    "protobuf": (ProtobufSerializer(Ride, client, old), ProtobufDeserializer(Ride, old, client), lambda ride: Ride(**ride), json_format.MessageToDict),
}

if what == "decode":
    for topic, value in (line.split() for line in sys.stdin):
        _, deserialize, _, show = formats[topic.rsplit("-", 1)[1]]
        ride = show(deserialize(bytes.fromhex(value), SerializationContext(topic, MessageField.VALUE)))
        print(json.dumps(ride, sort_keys=True, separators=(",", ":")))

for topic in topics:
    serialize, deserialize, make, show = formats[topic.rsplit("-", 1)[1]]
    context = SerializationContext(topic, MessageField.VALUE)
    if what == "encode":
        print(topic, serialize(make({"city": broker, "km": 7}), context).hex())
    elif what == "write":
        producer = Producer({"bootstrap.servers": broker})
        producer.produce(topic, serialize(make({"city": "lagos", "km": 7}), context))
        producer.flush()
    else:
        consumer = Consumer({"bootstrap.servers": broker, "group.id": "python", "enable.auto.commit": False})
        consumer.assign([TopicPartition(topic, 0, 0)])
        while (record := consumer.poll(1)) is None or record.error():
            pass
        print(json.dumps(show(deserialize(record.value(), context)), sort_keys=True))
        consumer.close()
