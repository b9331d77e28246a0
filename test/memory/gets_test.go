//go:build linux

package memory

import (
	"fmt"
	"io"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/effort"
)

func directGet(bucket string) string {
	return publish(fmt.Sprintf("$JS.API.DIRECT.GET.KV_%s.$KV.%[1]s.key0", bucket), "_INBOX.flood", "")
}

// The leader of some buckets hangs, and clients of a follower keep sending requests without waiting for the replies.
func TestWaitingRequests(t *testing.T) {
	const last = `{"last_by_subj":"$KV.b0.key0"}`
	for _, tt := range []struct {
		name    string
		buckets int
		request func(bucket string) string
		long    bool
	}{
		{"gets", 1, directGet, false},
		{"many buckets", 30, directGet, true},
		{"large requests", 1, func(string) string {
			return publish("$JS.API.DIRECT.GET.KV_b0", "_INBOX.flood", last+strings.Repeat(" ", 200_000))
		}, true},
		{"gets through the API", 1, func(string) string { return publish("$JS.API.STREAM.MSG.GET.KV_b0", "_INBOX.flood", last) }, true},
		{"small puts", 9, func(b string) string { return publish("$KV."+b+".key0", "_INBOX.flood", "v") }, true},
		{"large puts", 9, func(b string) string { return publish("$KV."+b+".key0", "_INBOX.flood", strings.Repeat("v", 100_000)) }, true},
		{"missing buckets", 1, func(string) string { return publish("$JS.API.STREAM.INFO.KV_missing", "_INBOX.flood", "") }, true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			if tt.long {
				effort.Long(t)
			}
			t.Parallel()
			s := startWith(t, 3, effort.Pick(64, 128), "kv { keep_request_clients: true }")
			for i := range tt.buckets {
				s.create(fmt.Sprint("b", i), jetstream.FileStorage, 10).put(first(1))
			}
			leader, followers := s.roles("b0")
			follower := followers[0]
			s.use(follower)
			must(s.js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "other", Placement: &jetstream.Placement{Tags: []string{follower.Name}}}))
			must(s.js.Publish(t.Context(), "$KV.other.key", []byte("still served")))

			s.pause(leader)
			s.pause(followers[1]) // So that no election ends the wait.
			defer s.resume(leader)
			defer s.resume(followers[1])
			var clients sync.WaitGroup
			for i := range tt.buckets {
				c, request := s.dialRaw(follower), tt.request(fmt.Sprint("b", i))
				check(t, c.SetWriteBuffer(256<<10)) // The server has to read all of it in the end.
				requests := strings.Repeat(request, 1+100_000/len(request))
				clients.Go(func() {
					// After a failed write, the read below fails too.
					io.WriteString(c, "SUB _INBOX.* 1\r\n")
					for end := time.Now().Add(3 * time.Second); time.Now().Before(end); {
						io.WriteString(c, requests)
					}
					io.WriteString(c, publish("$JS.API.DIRECT.GET.KV_other.$KV.other.key", "_INBOX.other", ""))
				})
				clients.Go(func() {
					if _, err := c.await("still served"); err != nil {
						t.Errorf("the get of another bucket: %v", err)
					}
				})
			}
			clients.Wait()
		})
	}
}

// A server without a replica forwards gets to one that hangs.
func TestForwardedGets(t *testing.T) {
	effort.Long(t)
	t.Parallel()
	s := start(t, 3, 128)
	hung := s.servers[1]
	must(s.js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "b", Placement: &jetstream.Placement{Tags: []string{hung.Name}}}))
	must(s.js.Publish(t.Context(), "$KV.b.key0", nil))
	c, requests := s.dialRaw(s.servers[0]), strings.Repeat(directGet("b"), 2000)
	s.pause(hung)
	go func() {
		for end := time.Now().Add(3 * time.Second); time.Now().Before(end); {
			io.WriteString(c, requests)
		}
		io.WriteString(c, "PING\r\n")
	}()
	must(c.await("PONG"))
}

// A client that sends gets faster than a healthy bucket answers them is slowed, and none of its gets is refused.
func TestPipelinedGets(t *testing.T) {
	t.Parallel()
	s := start(t, 3, 128)
	s.create("b", jetstream.FileStorage, 10).put(first(1))
	_, followers := s.roles("b")
	c, gets := s.dialRaw(followers[0]), effort.Pick(50_000, 1_000_000)
	go io.WriteString(c, "SUB _INBOX.* 1\r\n"+strings.Repeat(directGet("b"), gets))
	for i := range gets {
		if status := must(c.await("NATS/1.0")); status != "NATS/1.0\r\n" {
			t.Fatalf("get %d: %s", i, status)
		}
	}
}
