// Encodes and decodes records with franz-go's schema registry client.
//
//	schemas REGISTRY encode WRITER TOPIC..    prints `TOPIC HEX` per topic; the topic's suffix selects the format
//	schemas REGISTRY decode                   reads such lines and prints each ride as JSON
package main

import (
	"bufio"
	"context"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"strings"

	"github.com/hamba/avro/v2"
	"github.com/twmb/franz-go/pkg/sr"
)

type ride struct {
	City string `json:"city" avro:"city"`
	Km   int    `json:"km" avro:"km"`
}

const (
	avroText = `{"type":"record","name":"Ride","fields":[{"name":"city","type":"string"},{"name":"km","type":"int"}]}`
	jsonText = `{"title":"Ride","type":"object","properties":{"city":{"type":"string"},"km":{"type":"integer"}}}`
)

func format(topic string) (sr.Schema, []sr.EncodingOpt) {
	if strings.HasSuffix(topic, "-json") {
		return sr.Schema{Schema: jsonText, Type: sr.TypeJSON}, []sr.EncodingOpt{sr.EncodeFn(json.Marshal), sr.DecodeFn(json.Unmarshal)}
	}
	schema := avro.MustParse(avroText)
	return sr.Schema{Schema: avroText, Type: sr.TypeAvro}, []sr.EncodingOpt{
		sr.EncodeFn(func(v any) ([]byte, error) { return avro.Marshal(schema, v) }),
		sr.DecodeFn(func(data []byte, v any) error { return avro.Unmarshal(schema, data, v) }),
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	client, err := sr.NewClient(sr.URLs(os.Args[1]))
	check(err)
	ctx := context.Background()
	if os.Args[2] == "encode" {
		for _, topic := range os.Args[4:] {
			schema, encoding := format(topic)
			registered, err := client.CreateSchema(ctx, topic+"-value", schema)
			check(err)
			serde := sr.NewSerde()
			serde.Register(registered.ID, ride{}, encoding...)
			value, err := serde.Encode(ride{City: os.Args[3], Km: 7})
			check(err)
			fmt.Println(topic, hex.EncodeToString(value))
		}
		return
	}
	lines := bufio.NewScanner(os.Stdin)
	for lines.Scan() {
		topic, text, _ := strings.Cut(lines.Text(), " ")
		value, err := hex.DecodeString(text)
		check(err)
		serde := sr.NewSerde()
		id, _, err := serde.DecodeID(value)
		check(err)
		// The writer's schema must exist in the registry.
		_, err = client.SchemaByID(ctx, id)
		check(err)
		_, encoding := format(topic)
		serde.Register(id, ride{}, encoding...)
		var read ride
		check(serde.Decode(value, &read))
		line, err := json.Marshal(read)
		check(err)
		fmt.Println(string(line))
	}
}
