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

// declaringPrograms returns programs that declare a bucket and an object store without a replica count at their start, and
// write one key.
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
			declare, declareObjects := js.CreateKeyValue, js.CreateObjectStore
			if update {
				declare, declareObjects = js.CreateOrUpdateKeyValue, js.CreateOrUpdateObjectStore
			}
			kv, err := declare(testContext(t), jetstream.KeyValueConfig{Bucket: bucket, History: 5, LimitMarkerTTL: time.Hour})
			must(t, err)
			_, err = kv.Put(testContext(t), key, nil)
			must(t, err)
			_, err = declareObjects(testContext(t), jetstream.ObjectStoreConfig{Bucket: bucket})
			must(t, err)
			_, err = declare(testContext(t), jetstream.KeyValueConfig{Bucket: bucket + "_limited", MaxBytes: 1 << 20})
			must(t, err)
		}
	}
	return map[string]func(*process.Server, string, string){
		"create": inGo(false), "update": inGo(true),
		"python": script(process.Python(t), "python/declare.py"), "js": script(findNode(t), "js/declare.js"),
	}
}

// TestHeldUpgradeWithDeclaredBuckets restarts programs after each step of a held upgrade, through an upgraded server and
// one that is not. None may fail, no existing stream may change, and object stores get three replicas only after the
// upgrade is finalized.
func TestHeldUpgradeWithDeclaredBuckets(t *testing.T) {
	for name, config := range map[string]string{"default": "", "minimum": "kv { min_replicas: 3 }"} {
		t.Run(name, func(t *testing.T) { upgradeDeclaredBuckets(t, config) })
	}
}

func upgradeDeclaredBuckets(t *testing.T, config string) {
	servers := process.Start(t, process.Options{Profile: process.Bare, DefaultReplicas: true, Extra: config + `
		no_auth_user: app
		accounts { APP { jetstream: enabled, users: [{user: app, password: pw}] }, $SYS { users: [{user: sys, password: pw}] } }`}).Servers
	info := func(stream string) *jetstream.StreamInfo {
		js := jetStreamOf(t, servers[0])
		defer js.Conn().Close()
		s, err := js.Stream(testContext(t), stream)
		must(t, err)
		return s.CachedInfo()
	}
	programs, described, starts := declaringPrograms(t), map[string]string{}, map[string]uint64{}
	expectUnchanged := func(stream string) {
		i := info(stream)
		i.Config.Metadata = api.WithoutServerMetadata(i.Config.Metadata)
		now := fmt.Sprint(i.Created, len(i.Cluster.Replicas), asJSON(t, i.Config))
		if was, known := described[stream]; known && was != now {
			t.Fatalf("%s has changed from\n%s to\n%s", stream, was, now)
		}
		described[stream] = now
	}
	start := func(through *process.Server, generations ...string) {
		for _, s := range servers {
			must(t, s.Poll(time.Minute, s.Healthy))
		}
		for name, run := range programs {
			for _, generation := range generations {
				bucket := name + "_" + generation
				starts[bucket]++
				run(through, bucket, fmt.Sprint("k", starts[bucket]))
				equal(t, "the keys of "+bucket, info("KV_"+bucket).State.NumSubjects, starts[bucket])
				expectUnchanged("KV_" + bucket)
				expectUnchanged("OBJ_" + bucket)
				if name == "create" || name == "update" {
					expectUnchanged("KV_" + bucket + "_limited")
				}
			}
		}
	}
	expectDefaults := func(generation string, objects bool) {
		for name := range programs {
			raised := func(prefix string) bool {
				return info(prefix + name + "_" + generation).Config.Metadata[api.MetadataReplicas] == "3"
			}
			equal(t, name+": the bucket reports fewer replicas than it has", raised("KV_"), true)
			equal(t, name+": the object store reports fewer replicas than it has", raised("OBJ_"), objects)
		}
	}

	start(servers[0], "old")
	for _, s := range servers {
		must(t, s.Stop())
		s.Command = append(strings.Fields(*upgradeTo), "--hold-format")
		must(t, s.Start())
		start(s, "old", "held")
		start(servers[2], "old", "held")
	}
	expectDefaults("held", false)
	_, err := servers[0].Connect(t, nats.UserInfo("sys", "pw")).Request("$JS.API.CLEAT.UPGRADE.FINALIZE", nil, wait)
	must(t, err)
	(&rollbackWork{t: t, servers: servers}).expectFormat(meta.Format)
	for _, s := range servers[:2] {
		start(s, "old", "held", "new")
	}
	expectDefaults("new", true)
}
