//go:build linux

package memory

import (
	"bufio"
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/cleatkv/cleat/test/process"
)

// rawClient speaks the protocol itself, so that it can stop reading or send without waiting.
type rawClient struct {
	*net.TCPConn
	lines *bufio.Reader
}

func (s *site) dialRaw(server *process.Server) rawClient {
	conn := must(net.DialTimeout("tcp", server.Addr, time.Minute)).(*net.TCPConn)
	s.Cleanup(func() { conn.Close() })
	check(s, conn.SetDeadline(time.Now().Add(patience)))
	must(fmt.Fprint(conn, `CONNECT {"verbose":false,"headers":true,"no_responders":true}`, "\r\n"))
	return rawClient{conn, bufio.NewReader(conn)}
}

// await reads up to a line that contains text, and returns it.
func (c rawClient) await(text string) (string, error) {
	for {
		if line, err := c.lines.ReadString('\n'); err != nil || strings.Contains(line, text) {
			return line, err
		}
	}
}

func publish(subject, reply, body string) string {
	return fmt.Sprintf("PUB %s %s %d\r\n%s\r\n", subject, reply, len(body), body)
}

// stallWatchers starts watchers as nats.go does, each on a connection of its own that then stops reading.
func (s *site) stallWatchers(server *process.Server, b *bucket, count int, policy string) {
	for i := range count {
		c, name := s.dialRaw(server), fmt.Sprint(server.Pid(), "_", i)
		check(s, c.SetReadBuffer(16<<10))
		config := fmt.Sprintf(`{"stream_name":"KV_%s","config":{"deliver_subject":"_INBOX.%s.values","deliver_policy":%q,"ack_policy":"none",`+
			`"max_deliver":1,"filter_subject":"$KV.%[1]s.>","flow_control":true,"idle_heartbeat":5000000000,"mem_storage":true,"num_replicas":1}}`,
			b.name, name, policy)
		must(fmt.Fprint(c, "SUB _INBOX.", name, ".* 1\r\n", publish("$JS.API.CONSUMER.CREATE.KV_"+b.name, "_INBOX."+name+".reply", config)))
		if reply := must(c.await("consumer_create_response")); strings.Contains(reply, `"error"`) {
			s.Fatalf("watcher %d: %s", i, reply)
		}
	}
}
