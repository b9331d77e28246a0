package compat

import (
	"context"
	"fmt"
	"net"
	"path/filepath"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/process"
)

func portOf(address string) string {
	_, port, _ := net.SplitHostPort(address)
	return port
}

// written is a configuration as the manual of NATS shows it, with these routes.
func written(i int, s *process.Server, routes []string, to string) string {
	return fmt.Sprintf(`
server_name=n%d
listen=%s
http_port=%s

jetstream {
   store_dir=%q
}

cluster {
  name: C
  listen: 0.0.0.0:%s
  routes: [%s]
}
`, i, portOf(s.Addr), portOf(s.HTTP), filepath.Join(s.Dir, "data"), portOf(routes[i]), to)
}

// helm is a configuration as the official chart makes it.
func helm(i int, s *process.Server, routes []string) string {
	var all []string
	for _, r := range routes {
		all = append(all, fmt.Sprintf("%q", "nats://localhost:"+portOf(r)))
	}
	return fmt.Sprintf(`{
  "cluster": { "name": "nats", "no_advertise": true, "port": %s, "routes": [%s] },
  "http_port": %s,
  "jetstream": { "max_file_store": 10Gi, "max_memory_store": 0, "store_dir": %q },
  "lame_duck_duration": "30s",
  "lame_duck_grace_period": "10s",
  "pid_file": %q,
  "port": %s,
  "server_name": "nats-%d"
}`, portOf(routes[i]), strings.Join(all, ","), portOf(s.HTTP), filepath.Join(s.Dir, "data"), filepath.Join(s.Dir, "nats.pid"), portOf(s.Addr), i)
}

// others names all servers but one, each in one of the ways in which that can be done.
func others(i int, routes []string) string {
	var all []string
	for j, r := range routes {
		if j != i {
			all = append(all, fmt.Sprintf("%q", []string{"nats://127.0.0.1:", "nats-route://localhost:", "nats://[::ffff:127.0.0.1]:"}[(i+j)%3]+portOf(r)))
		}
	}
	return strings.Join(all, "\n")
}

// Servers find each other by the configurations that people have: all named, or only the others, by different names.
func TestClusterFormsFromUsersFiles(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name  string
		n     int
		write func(i int, s *process.Server, routes []string) string
	}{
		{"helm chart", 3, helm},
		{"only the others", 3, func(i int, s *process.Server, routes []string) string {
			return written(i, s, routes, others(i, routes))
		}},
		{"five, only the others", 5, func(i int, s *process.Server, routes []string) string {
			return written(i, s, routes, others(i, routes))
		}},
	} {
		t.Run(c.name, func(t *testing.T) { serveTogether(t, process.NewWrittenCluster(t, c.n, c.write)) })
	}
}

// nats-server does not serve streams on a cluster of one, and not with a seed whose routes are empty.
func TestPromiseClusterFormsAroundSeed(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name  string
		n     int
		write func(i int, s *process.Server, routes []string) string
	}{
		{"helm chart with one server", 1, helm},
		{"seed without routes", 3, func(i int, s *process.Server, routes []string) string {
			if i == 0 {
				return written(i, s, routes, "")
			}
			return written(i, s, routes, fmt.Sprintf("%q", "nats://localhost:"+portOf(routes[0])))
		}},
	} {
		t.Run(c.name, func(t *testing.T) { serveTogether(t, process.NewWrittenCluster(t, c.n, c.write)) })
	}
}

// serveTogether demands that the servers are one cluster: a bucket on all of them is read and written at each.
func serveTogether(t *testing.T, servers []*process.Server) {
	t.Helper()
	ctx := testContext(t)
	for i, s := range servers {
		js, err := jetstream.New(s.Connect(t, nats.IgnoreDiscoveredServers()))
		must(t, err)
		var kv jetstream.KeyValue
		eventually(t, fmt.Sprintf("a bucket on all servers, at server %d", i), func() bool {
			ctx, cancel := context.WithTimeout(ctx, wait/2)
			defer cancel()
			kv, err = js.CreateOrUpdateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "b", Replicas: min(len(servers), 3)})
			return err == nil
		})
		_, err = kv.Put(ctx, fmt.Sprint("k", i), []byte("v"))
		must(t, err)
		for j := range i + 1 {
			_, err = kv.Get(ctx, fmt.Sprint("k", j))
			must(t, err)
		}
	}
}
