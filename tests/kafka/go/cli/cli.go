// Package cli is the command line of ../../README.md, for the Go clients.
package cli

import (
	"bufio"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
)

var (
	Bootstrap = os.Getenv("KAFKA_BOOTSTRAP")
	Username  = os.Getenv("KAFKA_USERNAME")
	Password  = os.Getenv("KAFKA_PASSWORD")
	Mechanism = os.Getenv("KAFKA_MECHANISM")
)

type Commands struct {
	Create  func(topic string, partitions int32)
	Produce func(topic string)
	Read    func(topic string, partitions, count int32)
	Consume func(topic, group string, count int32)
	Copy    func(topic, group, output string, partitions int32, ends []string)
}

// Run calls the command that the first argument names.
func (commands Commands) Run() {
	number := func(at int) int32 { return int32(Must(strconv.Atoi(os.Args[at]))) }
	switch command, topic := os.Args[1], os.Args[2]; command {
	case "create":
		commands.Create(topic, number(3))
	case "produce":
		commands.Produce(topic)
	case "read":
		commands.Read(topic, number(3), number(4))
	case "consume":
		commands.Consume(topic, os.Args[3], number(4))
	case "copy":
		commands.Copy(topic, os.Args[3], os.Args[4], number(5), strings.Split(os.Args[6], ","))
	default:
		log.Fatal("unknown command ", command)
	}
}

// TLS returns nil for a connection without TLS and SASL.
func TLS() *tls.Config {
	ca := os.Getenv("KAFKA_CA")
	if ca == "" {
		return nil
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(Must(os.ReadFile(ca)))
	return &tls.Config{RootCAs: roots}
}

func InputRecords(yield func(key, value []byte) bool) {
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		key, value, _ := strings.Cut(lines.Text(), " ")
		if !yield([]byte(key), []byte(value)) {
			return
		}
	}
}

func PrintValue(value []byte) {
	fmt.Printf("%s\n", value)
}

func Check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func Must[T any](value T, err error) T {
	Check(err)
	return value
}
