#!/usr/bin/env bash
# Affects: applications that write Avro with Confluent's Go client and preregistered schemas (UseLatestVersion, no
# AutoRegisterSchemas). The record is written in the Go struct's field order, but tagged with the registered schema. If
# the orders differ, every consumer sees values in the wrong fields, without an error as long as the types match.
# Workaround: use the client's serde/avrov2, which follows the registered schema, or keep the struct's fields in the
# schema's order.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

echo "swapped-avro-fields: github.com/confluentinc/confluent-kafka-go/v2 v2.15.0, schemaregistry/serde/avro (control: avrov2)"
echo "Expected: a record written as from alice to bob is read as from alice to bob."

cat > main.go <<'GO'
package main

import (
	"fmt"

	"github.com/confluentinc/confluent-kafka-go/v2/schemaregistry"
	"github.com/confluentinc/confluent-kafka-go/v2/schemaregistry/serde"
	"github.com/confluentinc/confluent-kafka-go/v2/schemaregistry/serde/avro"
	"github.com/confluentinc/confluent-kafka-go/v2/schemaregistry/serde/avrov2"
)

const registered = `{"type": "record", "name": "Payment", "fields": [
	{"name": "from", "type": "string"}, {"name": "to", "type": "string"}]}`

type Payment struct {
	To   string `json:"to" avro:"to"`
	From string `json:"from" avro:"from"`
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func main() {
	registry := must(schemaregistry.NewClient(schemaregistry.NewConfig("mock://")))
	must(registry.Register("payments-value", schemaregistry.SchemaInfo{Schema: registered}, false))

	first := avro.NewSerializerConfig()
	first.AutoRegisterSchemas, first.UseLatestVersion = false, true
	second := avrov2.NewSerializerConfig()
	second.AutoRegisterSchemas, second.UseLatestVersion = false, true
	reader := must(avrov2.NewDeserializer(registry, serde.ValueSerde, avrov2.NewDeserializerConfig()))

	for _, writer := range []struct {
		name       string
		serializer serde.Serializer
	}{
		{"avro", must(avro.NewGenericSerializer(registry, serde.ValueSerde, first))},
		{"avrov2", must(avrov2.NewSerializer(registry, serde.ValueSerde, second))},
	} {
		data := must(writer.serializer.Serialize("payments", &Payment{From: "alice", To: "bob"}))
		var read Payment
		if err := reader.DeserializeInto("payments", data, &read); err != nil {
			panic(err)
		}
		fmt.Printf("written with %s: from alice to bob; read: from %s to %s\n", writer.name, read.From, read.To)
	}
}
GO

{
  go mod init finding
  go get github.com/confluentinc/confluent-kafka-go/v2@v2.15.0
  go mod tidy
} > install.log 2>&1 || { cat install.log; exit 1; }

go run . | tee seen
cat > recorded <<'TEXT'
written with avro: from alice to bob; read: from bob to alice
written with avrov2: from alice to bob; read: from alice to bob
TEXT
diff recorded seen || { echo "swapped-avro-fields: CHANGED, see the lines above (<: recorded, >: now)"; exit 1; }
echo "swapped-avro-fields: as recorded"
