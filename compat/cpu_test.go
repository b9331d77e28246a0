//go:build linux

package compat

import (
	"bufio"
	"bytes"
	"flag"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/test/process"
)

var baseline = flag.String("baseline", "", "a released cleat `binary`, for BenchmarkServerCPU")

// BenchmarkServerCPU reports the server's CPU time per read of an audited bucket, and its ratio to that of a baseline:
//
//	go test ./compat -run '^$' -bench ServerCPU -benchtime 50x -baseline BINARY
//
// The servers take turns in each iteration, so that a change in the machine's speed affects both. Requests are
// pipelined, which makes the share of escaping as large as it can be. With the text "unicode", the writer is not ASCII,
// and neither is the message, which differs in each revision.
func BenchmarkServerCPU(b *testing.B) {
	commands := [][]string{nil}
	if *baseline != "" {
		commands = append(commands, []string{*baseline, "server"})
	}
	for _, client := range [][2]string{{"go", "unicode"}, {"java", "ascii"}, {"java", "unicode"}} {
		for _, read := range []string{"direct", "msgget", "delivery"} {
			b.Run(client[0]+"/"+client[1]+"/"+read, func(b *testing.B) {
				var loads []*cpuLoad
				for _, command := range commands {
					loads = append(loads, newCPULoad(b, command, client[0], client[1], read))
				}
				for b.Loop() {
					for _, l := range loads {
						l.round()
					}
				}
				b.ReportMetric(loads[0].nanosPerRead(), "ns/op")
				if len(loads) > 1 {
					b.ReportMetric(loads[0].nanosPerRead()/loads[1].nanosPerRead(), "ratio")
				}
			})
		}
	}
}

// cpuLoad is a server with a minimal client, which leaves the processors to the server.
type cpuLoad struct {
	b        *testing.B
	conn     net.Conn
	in       *bufio.Reader
	requests string // sent together
	replies  int    // the number of stored messages that they return
	repeats  int    // per round

	pid   int
	began time.Duration // the server's CPU time after the setup
	reads int
}

func newCPULoad(b *testing.B, command []string, language, text, read string) *cpuLoad {
	const keys, watchers = 64, 100
	l := &cpuLoad{b: b, replies: keys}
	server, err := process.OpenCommand(b.TempDir(), "", command)
	l.must(err)
	b.Cleanup(server.Kill)
	l.conn, err = net.Dial("tcp", server.Addr)
	l.must(err)
	b.Cleanup(func() { _ = l.conn.Close() })
	l.in = bufio.NewReaderSize(l.conn, 1<<20)

	name, message := "billing-zurich", "Timeout raised, don't revert"
	if text == "unicode" {
		name, message = "billing-zürich", "Timeout erhöht, don’t revert"
	}
	request := func(subject, body string) string {
		return fmt.Sprintf("PUB $JS.API.%s _INBOX.r %d\r\n%s\r\n", subject, len(body), body)
	}
	var puts, direct, gets strings.Builder
	for key := range keys {
		block := fmt.Sprintf("NATS/1.0\r\nCleat-Message: %s %d\r\n\r\n", message, key)
		fmt.Fprintf(&puts, "HPUB $KV.b.%d _INBOX.r %d %d\r\n%s%0128d\r\n", key, len(block), len(block)+128, block, key)
		direct.WriteString(request(fmt.Sprint("DIRECT.GET.KV_b.$KV.b.", key), ""))
		gets.WriteString(request("STREAM.MSG.GET.KV_b", fmt.Sprintf(`{"last_by_subj":"$KV.b.%d"}`, key)))
	}
	l.exchange(fmt.Sprintf("CONNECT {\"verbose\":false,\"headers\":true,\"lang\":%q,\"name\":%q}\r\nSUB _INBOX.r r\r\n", language, name)+
		request("STREAM.CREATE.KV_b", `{"name":"KV_b","subjects":["$KV.b.>"],"max_msgs_per_subject":1,"allow_direct":true,`+
			`"metadata":{"cleat.audit":"true"}}`), 1, `"created"`)
	l.exchange(puts.String(), keys, `"seq"`)
	switch read {
	case "direct":
		l.requests, l.repeats = direct.String(), 50
	case "msgget":
		l.requests, l.repeats = gets.String(), 12
	case "delivery":
		for i := range watchers {
			l.exchange(fmt.Sprintf("SUB _INBOX.%d %[1]d\r\n", i)+request("CONSUMER.CREATE.KV_b", fmt.Sprintf(
				`{"stream_name":"KV_b","config":{"deliver_subject":"_INBOX.%d","deliver_policy":"new","ack_policy":"none",`+
					`"filter_subject":"$KV.b.>","mem_storage":true,"num_replicas":1}}`, i)), 1, `"created"`)
		}
		l.requests, l.replies, l.repeats = puts.String(), keys*watchers, 2
	}
	l.round()
	l.pid, l.began, l.reads = server.Pid(), process.CPU(server.Pid()), 0
	return l
}

func (l *cpuLoad) round() {
	mark := "Cleat-Writer"
	if strings.Contains(l.requests, "MSG.GET") {
		mark = `"hdrs"`
	}
	for range l.repeats {
		l.exchange(l.requests, l.replies, mark)
		l.reads += l.replies
	}
}

// exchange sends requests, and reads until the given number of lines has contained mark.
func (l *cpuLoad) exchange(requests string, lines int, mark string) {
	l.must(l.conn.SetDeadline(time.Now().Add(time.Minute)))
	_, err := l.conn.Write([]byte(requests))
	l.must(err)
	for want := []byte(mark); lines > 0; {
		line, err := l.in.ReadSlice('\n')
		l.must(err)
		if bytes.Contains(line, want) {
			lines--
		}
	}
}

func (l *cpuLoad) nanosPerRead() float64 {
	return float64(process.CPU(l.pid)-l.began) / float64(l.reads)
}

func (l *cpuLoad) must(err error) {
	if err != nil {
		l.b.Fatal(err)
	}
}
