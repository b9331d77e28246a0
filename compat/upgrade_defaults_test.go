//go:build upgrade

package compat

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/test/process"
)

// declaringPrograms returns programs that declare a bucket without a replica count at their start, and write one key.
func declaringPrograms(t *testing.T) map[string]func(s *process.Server, bucket, key string) {
	script := func(command ...string) func(*process.Server, string, string) {
		return func(s *process.Server, bucket, key string) {
			cmd := exec.CommandContext(t.Context(), command[0], command[1], bucket, key)
			cmd.Env = append(os.Environ(), "CLEAT_COMPAT_URL="+s.URL())
			if out, err := cmd.CombinedOutput(); err != nil {
				t.Fatalf("%s: %v\n%s", bucket, err, out)
			}
		}
	}
	inGo := func(update bool) func(*process.Server, string, string) {
		return func(s *process.Server, bucket, key string) {
			js := jetStreamOf(t, s)
			defer js.Conn().Close()
			declare := js.CreateKeyValue
			if update {
				declare = js.CreateOrUpdateKeyValue
			}
			kv, err := declare(testContext(t), jetstream.KeyValueConfig{Bucket: bucket, History: 5, LimitMarkerTTL: time.Hour})
			must(t, err)
			_, err = kv.Put(testContext(t), key, nil)
			must(t, err)
		}
	}
	return map[string]func(*process.Server, string, string){
		"create": inGo(false), "update": inGo(true),
		"python": script(process.Python(t), "python/declare.py"), "js": script(findNode(t), "js/declare.js"),
	}
}

// TestHeldUpgradeWithDeclaredBuckets restarts programs after each step of a held upgrade. None may fail, no existing bucket
// may change, and the new defaults begin only when the upgrade is finalized.
func TestHeldUpgradeWithDeclaredBuckets(t *testing.T) {
	for name, config := range map[string]string{"default": "", "minimum": "kv { min_replicas: 3 }"} {
		t.Run(name, func(t *testing.T) { upgradeDeclaredBuckets(t, config) })
	}
}

func upgradeDeclaredBuckets(t *testing.T, config string) {
	servers := process.Start(t, process.Options{Profile: process.Bare, DefaultReplicas: true, Extra: config + `
		no_auth_user: app
		accounts { APP { jetstream: enabled, users: [{user: app, password: pw}] }, $SYS { users: [{user: sys, password: pw}] } }`}).Servers
	info := func(bucket string) *jetstream.StreamInfo {
		js := jetStreamOf(t, servers[0])
		defer js.Conn().Close()
		s, err := js.Stream(testContext(t), "KV_"+bucket)
		must(t, err)
		return s.CachedInfo()
	}
	programs, described, starts := declaringPrograms(t), map[string]string{}, map[string]uint64{}
	start := func(through *process.Server, generations ...string) {
		for _, s := range servers {
			must(t, s.Poll(time.Minute, s.Healthy))
		}
		for name, run := range programs {
			for _, generation := range generations {
				bucket := name + "_" + generation
				starts[bucket]++
				run(through, bucket, fmt.Sprint("k", starts[bucket]))
				i := info(bucket)
				i.Config.Metadata = api.WithoutServerMetadata(i.Config.Metadata)
				now := fmt.Sprint(i.Created, len(i.Cluster.Replicas), asJSON(t, i.Config))
				if was, known := described[bucket]; known && was != now || i.State.NumSubjects != starts[bucket] {
					t.Fatalf("%s has %d of %d keys, and has changed from\n%s to\n%s", bucket, i.State.NumSubjects, starts[bucket], was, now)
				}
				described[bucket] = now
			}
		}
	}
	// expectDefaults checks the buckets of a generation, and how a bucket from before the upgrade treats a short TTL.
	expectDefaults := func(generation string, active bool) {
		for name := range programs {
			equal(t, name+" reports fewer replicas than it has", info(name + "_" + generation).Config.Metadata[api.MetadataReplicas] == "3", active)
		}
		js := jetStreamOf(t, servers[0])
		s, err := js.Stream(testContext(t), "KV_create_old")
		must(t, err)
		eventually(t, "the TTL is as the format says", func() bool {
			_, errPut := js.Publish(testContext(t), "$KV.create_old.k1", nil, jetstream.WithMsgTTL(10*time.Minute))
			m, err := s.GetLastMsgForSubject(testContext(t), "$KV.create_old.k1")
			return errPut == nil && err == nil && (m.Header.Get(jetstream.MsgTTLHeader) == "10m0s") == active
		})
	}

	start(servers[0], "old")
	for _, s := range servers {
		must(t, s.Stop())
		s.Command = append(strings.Fields(*upgradeTo), "--hold-format")
		must(t, s.Start())
		start(s, "old", "held")
	}
	expectDefaults("held", true)
	_, err := servers[0].Connect(t, nats.UserInfo("sys", "pw")).Request("$JS.API.CLEAT.UPGRADE.FINALIZE", nil, wait)
	must(t, err)
	(&rollbackWork{t: t, servers: servers}).expectFormat(meta.Format)
	for _, s := range servers[:2] {
		start(s, "old", "held", "new")
	}
	expectDefaults("new", true)
}
