//go:build upgrade

package compat

import (
	"flag"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/process"
)

var upgradeTo = flag.String("upgrade-to", "", "the command of the new server; that of the old one is in CLEAT_COMPAT_SERVER")

// TestRollingUpgrade replaces the servers of a cluster by newer ones, one after the other and under load. While old and new
// ones are together, buckets are made, grow to three replicas and shrink to one, and a server is killed: nobody sees an
// error, and nothing that was acknowledged is lost.
func TestRollingUpgrade(t *testing.T) {
	command := strings.Fields(*upgradeTo)
	if len(command) == 0 {
		t.Fatal("-upgrade-to says which server to upgrade to")
	}
	servers := process.NewCluster(t, 3, `lame_duck_duration: "30s", lame_duck_grace_period: "200ms"`)
	js := jetStream(t, servers[0])
	_, err := js.CreateKeyValue(testContext(t), jetstream.KeyValueConfig{Bucket: "ROLL", Replicas: 3})
	must(t, err)
	kept := map[string]string{}
	_, err = js.CreateKeyValue(testContext(t), jetstream.KeyValueConfig{Bucket: "GROWS", Replicas: 1, History: 3})
	must(t, err)

	memory, err := js.CreateKeyValue(testContext(t), jetstream.KeyValueConfig{Bucket: "MEMORY", Replicas: 3, Storage: jetstream.MemoryStorage})
	must(t, err)
	_, err = memory.Put(testContext(t), "k", nil)
	must(t, err)

	busy := startMemoryLoads(t, servers, 3, 2)

	var clients []*rollingClient
	for i := range 6 {
		c := &rollingClient{name: fmt.Sprint("c", i)}
		c.js, err = reconnecting(t, servers[i%3], c).KeyValue(testContext(t), "ROLL")
		must(t, err)
		clients = append(clients, c)
	}
	var stop atomic.Bool
	var running sync.WaitGroup
	for _, c := range clients {
		running.Go(func() { c.run(&stop) })
	}
	replicas := []int{3, 1, 3}
	for i, s := range servers {
		must(t, s.Leave(30*time.Second))
		s.Command = command
		must(t, s.Start())
		whole(t, servers, "KV_ROLL")
		whole(t, servers, "KV_MEMORY")
		busy.verify(t, servers)
		_, err = memory.Update(testContext(t), "k", nil, uint64(i+1)) // Its replica was replaced, and nothing lost.
		must(t, err)

		// What changes while both are there, asked of an old server and of a new one.
		for j, at := range []*process.Server{servers[2], servers[0]} {
			js := jetStream(t, at)
			name := fmt.Sprintf("NEW_%d_%d", i, j)
			kv, err := js.CreateKeyValue(testContext(t), jetstream.KeyValueConfig{Bucket: name, Replicas: 1 + 2*j})
			must(t, err)
			put(t, kv, kept, name, "made")
		}
		grows, err := js.UpdateKeyValue(testContext(t), jetstream.KeyValueConfig{Bucket: "GROWS", Replicas: replicas[i], History: 3})
		must(t, err)
		put(t, grows, kept, "GROWS", fmt.Sprint("replicas.", i))
		eventually(t, "the replicas are as many as were asked for", func() bool {
			st, err := js.Stream(testContext(t), "KV_GROWS")
			return err == nil && st.CachedInfo().Cluster.Leader != "" && len(st.CachedInfo().Cluster.Replicas) == replicas[i]-1
		})
		put(t, grows, kept, "GROWS", fmt.Sprint("changed.", i))
		streamFeatures(t, servers)
	}
	stop.Store(true)
	running.Wait()
	for _, c := range clients {
		for _, err := range c.errs {
			t.Errorf("%v; it %s", err, strings.Join(c.moves, ", "))
		}
	}

	// All at once: what they stored is there for the new ones alone.
	for _, s := range servers {
		s.Kill()
	}
	for _, s := range servers {
		must(t, s.Launch())
	}
	for _, s := range servers {
		js := jetStreamOf(t, s)
		eventually(t, "the bucket in memory begins anew", func() bool {
			_, err := js.Publish(testContext(t), "$KV.MEMORY.k", nil)
			return err == nil
		})
		for key, value := range kept {
			bucket, key, _ := strings.Cut(key, "/")
			eventually(t, bucket+" answers", func() bool {
				kv, err := js.KeyValue(testContext(t), bucket)
				if err != nil {
					return false
				}
				e, err := kv.Get(testContext(t), key)
				return err == nil && string(e.Value()) == value
			})
		}
	}
	for _, l := range busy {
		l.AwaitPuts()
	}
	total := 0
	for _, c := range clients {
		total += c.written
	}
	t.Logf("%d writes and reads during the upgrade, %d values kept", total, len(kept))
}

// memoryLoads are busy memory buckets. The first has three replicas.
type memoryLoads []*process.MemoryLoad

func startMemoryLoads(t *testing.T, servers []*process.Server, replicas ...int) (all memoryLoads) {
	js, err := jetstream.New(servers[0].Connect(t, nats.MaxReconnects(-1), nats.ReconnectWait(50*time.Millisecond)))
	must(t, err)
	for _, n := range replicas {
		all = append(all, process.StartMemoryLoad(t, js, n))
	}
	return all
}

// verify checks the buckets after a restart, and waits until they can bear another.
func (all memoryLoads) verify(t *testing.T, servers []*process.Server) {
	t.Helper()
	for _, l := range all {
		l.Verify()
	}
	for _, s := range servers {
		must(t, s.Poll(time.Minute, s.Healthy))
	}
	whole(t, servers, all[0].Stream)
}

// streamFeatures checks that each server reports the full API level, and creates streams that need it.
func streamFeatures(t *testing.T, servers []*process.Server) {
	t.Helper()
	for i, s := range servers {
		js := jetStream(t, s)
		eventually(t, "all servers tell their level", func() bool {
			info, err := js.AccountInfo(testContext(t))
			jetStream, inInfo := js.Conn().ConnectedServerJetStream()
			return err == nil && jetStream && info.API.Level == 5 && inInfo == 5
		})
		for name, config := range map[string]jetstream.StreamConfig{
			"BATCHES":   {AllowAtomicPublish: true},
			"SCHEDULES": {AllowMsgSchedules: true},
		} {
			config.Name, config.Subjects, config.Replicas = fmt.Sprint(name, i), []string{fmt.Sprint(name, i, ".>")}, 3
			eventually(t, "all servers know of "+strings.ToLower(name), func() bool {
				_, err := js.CreateStream(testContext(t), config)
				return err == nil
			})
		}
	}
}

func put(t *testing.T, kv jetstream.KeyValue, kept map[string]string, bucket, key string) {
	t.Helper()
	value := fmt.Sprint("value of ", key)
	_, err := kv.Put(testContext(t), key, []byte(value))
	must(t, err)
	kept[bucket+"/"+key] = value
}

// jetStreamOf waits until a server that was launched takes clients.
func jetStreamOf(t *testing.T, s *process.Server) jetstream.JetStream {
	t.Helper()
	eventually(t, "the server takes clients", func() bool {
		nc, err := nats.Connect(s.URL(), nats.MaxReconnects(0))
		if err != nil {
			return false
		}
		nc.Close()
		return true
	})
	return jetStream(t, s)
}
