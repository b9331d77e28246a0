//go:build unix

package links

import (
	"maps"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/process"
)

func TestExportContinuesAfterAReconnect(t *testing.T) {
	t.Parallel()
	plainServer(t).read(t, load{name: "small", keys: 1000, valueBytes: 2000, mbit: 10}, map[string]func(*client){"kv export": func(c *client) {
		third := int64(c.keys * c.valueBytes / 3)
		var resetting sync.WaitGroup
		c.Cleanup(resetting.Wait)
		resetting.Go(func() {
			for next := third; c.ctx.Err() == nil; time.Sleep(5 * time.Millisecond) {
				if carried := c.link.Received(); carried >= next {
					c.link.Reset()
					next = carried + third
				}
			}
		})
		got := c.exported([]byte(c.run("kv", "export", c.bucket, "--format", "json", "--timeout", "20s")))
		if n := c.link.Connections(); !maps.Equal(got, c.want) || n < 2 || c.link.Received() > 5*third {
			c.Errorf("%d connections have carried %d bytes and %d keys", n, c.link.Received(), len(got))
		}
	}})
}

// The server waits one second for a socket, and each event of the watch needs longer.
func TestHTTPWatchOutlastsTheWriteDeadline(t *testing.T) {
	t.Parallel()
	s := configuredServer(t, `write_deadline: "1s"`)
	s.read(t, load{name: "large", keys: 8, valueBytes: 900_000, mbit: 5}, map[string]func(*client){"HTTP watch": (*client).httpWatch})
}

func TestTimeoutOfARead(t *testing.T) {
	t.Parallel()
	s := plainServer(t)
	// A subscriber that never answers turns the missing responder of another domain into a timeout.
	must(s.js.Conn().SubscribeSync("silent.>"))
	check(t, s.js.Conn().Flush())
	c := &client{T: t, site: s, ctx: t.Context(), address: s.server.Addr}
	for _, command := range []string{"get B k", "get B k l", "ls B", "ls B --limit 5", "ls", "export B", "log B", "history B k", "info B"} {
		_, err := process.Output(c.tool(strings.Fields("--js-api-prefix silent --timeout 500ms kv " + command)...))
		if err == nil || strings.Contains(err.Error(), "outcome") || !strings.Contains(err.Error(), "to wait longer") && !strings.Contains(err.Error(), "cannot connect") {
			t.Errorf("%v", err)
		}
	}
}

// Each copy is larger than the window of a backup, so the server waits for acknowledgements while the other copies pass.
func TestBackupOfSeveralBuckets(t *testing.T) {
	effort.Long(t)
	t.Parallel()
	s, l := plainServer(t), load{name: "first", keys: 1300, valueBytes: 2000, mbit: 2}
	for _, bucket := range []string{"second", "third"} {
		s.create(t, bucket)
		s.fill(t, bucket, l.values())
	}
	s.read(t, l, map[string]func(*client){"backup": func(c *client) { c.run("backup", "create", c.TempDir()) }})
}
