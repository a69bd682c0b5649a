// Package words contains the code shared by the Go peers of the scenario table. Reads commands and prints canonical
// output lines (see tests/conformance/README.md).
package words

import (
	"bufio"
	"context"
	"crypto/sha256"
	"fmt"
	"net/url"
	"os"
	"strconv"
	"strings"
	"time"
)

const deadline = 40 * time.Second

var lines []string

// Say adds a line to the response.
func Say(format string, args ...any) { lines = append(lines, fmt.Sprintf(format, args...)) }

// Serve handles commands from stdin until EOF. An error from `run` counts as a broker error if `refusal` returns its
// protocol name.
func Serve(run func(ctx context.Context, command string, w []string) error, refusal func(error) string) {
	in := bufio.NewScanner(os.Stdin)
	in.Buffer(nil, 1<<20)
	out := bufio.NewWriter(os.Stdout)
	for in.Scan() {
		lines = nil
		words := strings.Split(in.Text(), " ")
		ctx, cancel := context.WithTimeout(context.Background(), deadline)
		if err := run(ctx, words[0], words[1:]); err != nil {
			if name := refusal(err); name != "" {
				Say("error %s", name)
			} else {
				Say("failed %s", strings.ReplaceAll(err.Error(), "\n", " "))
			}
		}
		cancel()
		for _, line := range lines {
			fmt.Fprintln(out, line)
		}
		fmt.Fprintln(out, ".")
		out.Flush()
	}
}

// Number parses a number. The scenario table contains no invalid numbers.
func Number(word string) int64 {
	n, err := strconv.ParseInt(word, 10, 64)
	if err != nil {
		panic(err)
	}
	return n
}

// Text decodes the `%XX` escapes in a word.
func Text(word string) string {
	plain, err := url.PathUnescape(word)
	if err != nil {
		panic(err)
	}
	return plain
}

// Header is a record header.
type Header struct {
	Key   string
	Value []byte
}

// Record is a record as written in a scenario or printed in a response.
type Record struct {
	Partition int32
	Offset    int64
	Key       []byte
	Value     []byte
	Time      time.Time
	Headers   []Header
}

// Parse parses a record from a scenario. The partition is -1 if none is specified.
func Parse(word string) Record {
	record := Record{Partition: -1}
	for _, piece := range strings.Split(word, ";") {
		name, value, _ := strings.Cut(piece, "=")
		switch name {
		case "partition":
			record.Partition = int32(Number(value))
		case "ts":
			record.Time = time.UnixMilli(Number(value))
		case "key":
			record.Key = unshown(value)
		case "value":
			record.Value = unshown(value)
		case "header":
			key, value, _ := strings.Cut(value, ":")
			record.Headers = append(record.Headers, Header{Text(key), unshown(value)})
		}
	}
	return record
}

// String formats the record as a response line.
func (r Record) String() string {
	var headers []string
	for _, header := range r.Headers {
		headers = append(headers, shown([]byte(header.Key))+":"+shown(header.Value))
	}
	return fmt.Sprintf("record %d %d key=%s value=%s ts=%d headers=%s", r.Partition, r.Offset, shown(r.Key), shown(r.Value), r.Time.UnixMilli(),
		strings.Join(headers, ","))
}

// Decodes a word: `~` is null, and `*N` is the letter x repeated N times.
func unshown(word string) []byte {
	if word == "~" {
		return nil
	}
	if rest, many := strings.CutPrefix(word, "*"); many {
		return []byte(strings.Repeat("x", int(Number(rest))))
	}
	return []byte(Text(word))
}

func shown(bytes []byte) string {
	if bytes == nil {
		return "~"
	}
	if len(bytes) > 64 {
		return fmt.Sprintf("*%d:%.8s", len(bytes), fmt.Sprintf("%x", sha256.Sum256(bytes)))
	}
	var out strings.Builder
	for _, b := range bytes {
		plain := b >= '0' && b <= '9' || b >= 'a' && b <= 'z' || b >= 'A' && b <= 'Z' || b == '.' || b == '_' || b == '-'
		if plain {
			out.WriteByte(b)
		} else {
			fmt.Fprintf(&out, "%%%02X", b)
		}
	}
	return out.String()
}
