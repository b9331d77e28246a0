package node

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
)

// A client's compaction lists the markers, and later purges each of their keys, whatever has happened to it since.
func TestClientCompactionSparesNewValues(t *testing.T) {
	onHandWritten(t, storing, func(t *testing.T, c *testCluster, js jetstream.JetStream) {
		ctx := t.Context()
		b := declare(t, js, jetstream.KeyValueConfig{Bucket: "b", History: 5})
		purge := func(server int, key string, keep uint64) error {
			_, through := c.connect(server)
			s, err := through.Stream(ctx, "KV_b")
			if err != nil {
				t.Fatal(err)
			}
			return s.Purge(ctx, jetstream.WithPurgeSubject("$KV.b."+key), jetstream.WithPurgeKeep(keep))
		}
		for i, step := range []struct {
			before  string // p puts, d deletes, c compacts, w waits for 11 minutes, r restarts the servers
			keep    uint64
			refused bool
			left    int
		}{
			{"pd", 0, false, 0},
			{"pd", 1, false, 1},
			{"", 0, false, 0},
			{"pp", 0, false, 0},
			{"pp", 1, false, 1},
			{"pdp", 0, true, 3},
			{"dpp", 0, true, 3},
			{"pdp", 1, false, 1},
			{"dpp", 1, false, 1},
			{"dcp", 0, true, 1},
			{"dpw", 0, false, 0},
			{"drp", 0, true, 2},
			{"prp", 0, false, 0},
		} {
			key := string(rune('a' + i))
			for _, op := range step.before {
				var err error
				switch op {
				case 'p':
					_, err = b.Put(ctx, key, nil)
				case 'd':
					err = b.Delete(ctx, key)
				case 'c':
					err = purge(1, key, 0)
				case 'w':
					time.Sleep(11 * time.Minute)
				case 'r':
					for i := 1; i <= 3; i++ {
						c.stop(i)
						c.start(i, storing, 1, 2, 3)
						time.Sleep(10 * time.Second)
					}
					_, js = c.connect(1)
					b, err = js.KeyValue(ctx, "b")
				}
				if err != nil {
					t.Fatal(err)
				}
			}
			err := purge(1+i%3, key, step.keep)
			history, _ := b.History(ctx, key)
			if (err != nil) != step.refused || err != nil && !strings.Contains(err.Error(), "kv purge") || len(history) != step.left {
				t.Errorf("%+v: %v, and %d revisions are left", step, err, len(history))
			}
		}
	})
}

// The purge of a live key goes to the leader first, which must record the client and not the server as its writer.
func TestForwardedKeyPurgeNamesItsUser(t *testing.T) {
	const users = "authorization { users: [{user: ada, password: pw}] }\nno_auth_user: ada"
	onHandWritten(t, storing+users, func(t *testing.T, c *testCluster, js jetstream.JetStream) {
		ctx := t.Context()
		b := declare(t, js, jetstream.KeyValueConfig{Bucket: "b", Metadata: map[string]string{api.MetadataAudit: "true"}})
		for i, key := range []string{"a", "b", "c"} {
			_, through := c.connect(i + 1)
			_, errPut := b.Put(ctx, key, nil)
			s, err := through.Stream(ctx, "KV_b")
			if err := errors.Join(errPut, err); err != nil {
				t.Fatal(err)
			}
			errPurge := s.Purge(ctx, jetstream.WithPurgeSubject("$KV.b."+key))
			m, err := s.GetLastMsgForSubject(ctx, "$KV.b."+key)
			if err := errors.Join(errPurge, err); err != nil {
				t.Fatal(err)
			}
			if writer := m.Header.Get(api.HeaderWriter); !strings.Contains(writer, "ada") {
				t.Errorf("through n%d, the writer is %q", i+1, writer)
			}
		}
	})
}
