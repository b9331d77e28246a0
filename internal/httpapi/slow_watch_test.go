package httpapi_test

import (
	"encoding/json"
	"fmt"
	"io"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// What a stalled HTTP watcher has not read stays in the server's output for its connection, where it is accounted for.
func TestSlowWatcherLeavesItsBacklogInTheServer(t *testing.T) {
	s := newSite(t, "max_payload: 1MB")
	b := must(s.js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "BIG", Storage: jetstream.MemoryStorage}))
	for i := range 60 {
		must(b.Put(t.Context(), fmt.Sprint("k", i), make([]byte, 500<<10)))
	}
	r := must(s.send("GET BIG?watch=true"))
	defer r.Body.Close()
	must(io.CopyN(io.Discard, r.Body, 40<<20)) // Each zero byte takes six. The flow control window grows meanwhile.

	// At the end of a flow control window the server has nothing left to send, so the client stalls at several positions.
	for range 30 {
		if backlogStays(s.js.Conn()) {
			return
		}
		must(io.CopyN(io.Discard, r.Body, 3<<20))
	}
	t.Fatal("the server has no unread output for the watcher")
}

// backlogStays reports whether the account has unread output after the watcher has had time to read ahead.
func backlogStays(nc *nats.Conn) bool {
	for range 5 {
		time.Sleep(100 * time.Millisecond)
		if pendingBytes(nc) < 500<<10 {
			return false
		}
	}
	return true
}

// pendingBytes returns the unread output of the account's connections.
func pendingBytes(nc *nats.Conn) (sum int) {
	var reply struct {
		Data struct {
			Connections []struct {
				Pending int `json:"pending_bytes"`
			}
		}
	}
	check(json.Unmarshal(must(nc.Request("$SYS.REQ.ACCOUNT.PING.CONNZ", nil, time.Minute)).Data, &reply))
	for _, c := range reply.Data.Connections {
		sum += c.Pending
	}
	return sum
}
