// Encodes and decodes records with Confluent's Node serializers; see `records_with_schemas_go_between_all_clients`.
//
//   node schemas.mjs REGISTRY encode WRITER TOPIC..    prints `TOPIC HEX` per topic; its suffix selects the format
//   node schemas.mjs REGISTRY decode                   reads such lines and prints each ride as JSON
import fs from 'node:fs'
import registry from '@confluentinc/schemaregistry'

const { AvroDeserializer, AvroSerializer, JsonDeserializer, JsonSerializer, SchemaRegistryClient, SerdeType } = registry
const [address, task, writer, ...topics] = process.argv.slice(2)
const client = new SchemaRegistryClient({ baseURLs: [address] })

const formats = {
  avro: {
    schemaType: 'AVRO',
    schema: { type: 'record', name: 'Ride', fields: [{ name: 'city', type: 'string' }, { name: 'km', type: 'int' }] },
    serializer: AvroSerializer,
    deserializer: AvroDeserializer
  },
  json: {
    schemaType: 'JSON',
    schema: { title: 'Ride', type: 'object', properties: { city: { type: 'string' }, km: { type: 'integer' } } },
    serializer: JsonSerializer,
    deserializer: JsonDeserializer
  }
}

if (task === 'encode') {
  for (const topic of topics) {
    const { schemaType, schema, serializer: Serializer } = formats[topic.split('-').pop()]
    await client.register(`${topic}-value`, { schemaType, schema: JSON.stringify(schema) })
    const serializer = new Serializer(client, SerdeType.VALUE, { useLatestVersion: true })
    const value = await serializer.serialize(topic, { city: writer, km: 7 })
    console.log(`${topic} ${value.toString('hex')}`)
  }
} else {
  for (const line of fs.readFileSync(0, 'utf8').split('\n').filter(Boolean)) {
    const [topic, value] = line.split(' ')
    const { deserializer: Deserializer } = formats[topic.split('-').pop()]
    const { city, km } = await new Deserializer(client, SerdeType.VALUE, {}).deserialize(topic, Buffer.from(value, 'hex'))
    console.log(JSON.stringify({ city, km }))
  }
}
process.exit(0)
