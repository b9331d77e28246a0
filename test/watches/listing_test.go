package watches

import (
	"bytes"
	"fmt"
	"io"
	"math"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

// The listing is larger than the first flow control window of 2 MiB.
const listedKeys, keyBytes = 2000, 1500

func longKey(i int) string { return fmt.Sprintf("k%04d.%s", i, strings.Repeat("x", keyBytes)) }

// fillListed writes the keys, and soon overwrites or deletes some of them. It returns those that remain.
func fillListed(t *testing.T, js jetstream.JetStream, bucket string) (live []string) {
	var acks []jetstream.PubAckFuture
	write := func(i int, header nats.Header) {
		acks = append(acks, must(js.PublishMsgAsync(&nats.Msg{Subject: "$KV." + bucket + "." + longKey(i), Header: header, Data: []byte("v")})))
	}
	for i := range listedKeys {
		write(i, nil)
		if i%10 == 3 {
			write(i, nats.Header{"KV-Operation": {"DEL"}})
			continue
		}
		live = append(live, longKey(i))
		if i%10 == 6 {
			write(i, nil)
		}
	}
	for _, ack := range acks {
		select {
		case <-ack.Ok():
		case err := <-ack.Err():
			t.Fatal(err)
		}
	}
	return live
}

// A lister connects, and lists a bucket's keys when begin ends. It returns a function that waits for them. how is "keys" or
// "watch".
type lister func(t *testing.T, url, bucket, how string, begin *os.File) func() []string

func listWithGo(t *testing.T, url, bucket, how string, begin *os.File) func() []string {
	nc := must(nats.Connect(url, nats.MaxReconnects(-1), nats.ReconnectWait(50*time.Millisecond), nats.Timeout(wait.Timeout)))
	t.Cleanup(nc.Close)
	kv := must(must(jetstream.New(nc, jetstream.WithDefaultTimeout(wait.Timeout))).KeyValue(t.Context(), bucket))
	options := []jetstream.WatchOpt{jetstream.IgnoreDeletes()}
	if how == "keys" { // ListKeys does the same.
		options = append(options, jetstream.MetaOnly())
	}
	result := make(chan []string, 1)
	go func() {
		_, _ = io.Copy(io.Discard, begin) // It has no data.
		w, err := kv.WatchAll(t.Context(), options...)
		if err != nil {
			result <- []string{err.Error()}
			return
		}
		var keys []string
		for e := <-w.Updates(); e != nil; e = <-w.Updates() {
			keys = append(keys, e.Key())
		}
		_ = w.Stop() // The test may have closed the connection.
		result <- keys
	}()
	return func() []string {
		select {
		case keys := <-result:
			return keys
		case <-time.After(wait.Timeout):
			return nil
		}
	}
}

func listWith(program, script string) lister {
	return func(t *testing.T, url, bucket, how string, begin *os.File) func() []string {
		var out bytes.Buffer
		cmd := exec.Command(program, script, url, bucket, how)
		// Each program gets a pipe of its own, because Node.js makes its input non-blocking for all who share it.
		cmd.Stdin, cmd.Stdout = struct{ io.Reader }{begin}, &out
		p := process.Background(t, cmd)
		return func() []string {
			p.AwaitExit(t, 0)
			return strings.Fields(strings.TrimSuffix(out.String(), "done\n"))
		}
	}
}

// listers returns the clients that are installed. CI has them all.
func listers(t *testing.T) map[string]lister {
	all := map[string]lister{"Go": listWithGo}
	if _, err := os.Stat("../../compat/js/node_modules"); err == nil || os.Getenv("CI") != "" {
		all["JavaScript"] = listWith("node", "../../compat/js/listing.js")
	} else {
		t.Run("JavaScript", func(t *testing.T) { t.Skip("its packages are missing; run: make deps") })
	}
	t.Run("Python", func(t *testing.T) { all["Python"] = listWith(process.Python(t), "testdata/listing.py") })
	return all
}

// infoRequests is how often a client asks for the consumer's info while the values already arrive. It does not repeat such
// a request after a reconnect, so the connection must last until the reply.
var infoRequests = map[string]int64{"Python keys": 2, "Python watch": 1}

func TestInterruptedListingIsComplete(t *testing.T) {
	t.Parallel()
	clients := listers(t)
	for _, fault := range []struct {
		name     string
		servers  int
		received int64 // of the deliveries that the server has sent
		cause    func(*process.Server)
	}{
		{"takeover after a restart", 1, math.MaxInt64, func(s *process.Server) { check(s.Restart()) }},
		{"resume after a reconnect", 1, 500, func(*process.Server) {}},
		{"resume at another server", 3, 500, func(*process.Server) {}},
		{"resume after a crash", 3, 500, (*process.Server).Kill},
	} {
		t.Run(fault.name, func(t *testing.T) {
			var servers []*process.Server
			if fault.servers == 1 {
				servers = append(servers, process.New(t, must(process.BucketDefaults(t.TempDir()))))
			} else {
				servers = process.Start(t, process.Options{Profile: process.Anonymous}).Servers
			}
			first, last := servers[0], servers[len(servers)-1]
			js := must(jetstream.New(last.Connect(t, nats.MaxReconnects(-1), nats.ReconnectWait(50*time.Millisecond)), jetstream.WithDefaultTimeout(wait.Timeout)))
			kv := must(js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "b"}))
			want := fillListed(t, js, "b")
			begin, start, err := os.Pipe()
			check(err)
			defer begin.Close()
			defer start.Close()
			proxies := map[string]*proxy{}
			results := map[string]func() []string{}
			for name, list := range clients {
				for _, how := range []string{"keys", "watch"} {
					p := newProxy(t, first.Addr, fault.received)
					proxies[name+" "+how], results[name+" "+how] = p, list(t, "nats://"+p.Addr().String(), "b", how, begin)
				}
			}
			for _, p := range proxies { // A client that had to wait for the others would miss its heartbeats.
				wait.True(t, "a client to connect", p.connected)
			}
			check(start.Close())
			for name, p := range proxies {
				wait.True(t, name+" to stall", func() bool {
					return p.delivered.Load() >= 2<<20/(keyBytes+200) && p.described.Load() >= infoRequests[name]
				})
			}
			// The Go client counts its values, so it must still get this key in its place. The others end when nothing is
			// pending, and then have it twice.
			changed := longKey(listedKeys - 2)
			must(kv.Put(t.Context(), changed, nil))
			for _, p := range proxies {
				p.release("")
			}
			fault.cause(first)
			for _, p := range proxies {
				p.release(last.Addr)
			}
			for name, result := range results {
				got := result()
				if n := len(got); n == len(want)+1 && got[n-1] == changed {
					got = got[:n-1]
				}
				if !slices.Equal(got, want) {
					t.Errorf("%s: %d entries for %d keys, want %d", name, len(got), len(slices.Compact(slices.Sorted(slices.Values(got)))), len(want))
				}
			}

			// The same process has listed the bucket, and still gets every change since a revision.
			w := must(kv.WatchAll(t.Context(), jetstream.MetaOnly(), jetstream.ResumeFromRevision(2)))
			for revision := uint64(2); revision < 100; revision++ {
				if e := <-w.Updates(); e == nil || e.Revision() != revision {
					t.Fatalf("a watch without values lacks revision %d", revision)
				}
			}
		})
	}
}
