package stream

import (
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
)

// bucket configures the stream as a bucket. leases is Configure.Leases.
func (w *world) bucket(leases bool, change func(*api.StreamConfig)) {
	c := api.StreamConfig{Name: "KV_B", Subjects: []string{"a.>"}, MaxMsgsPerSubject: 1, AllowAtomicPublish: true, AllowRollup: true}
	change(&c)
	c, refused := c.Normalize(false)
	if refused != nil {
		w.t.Fatal(refused)
	}
	w.revision++
	w.apply(EncodeConfigure(&Configure{Config: c, Revision: w.revision, Created: 1, Leases: leases}))
}

// headerLines returns the block of the lines, which are separated by "|".
func headerLines(lines string) []byte {
	if lines == "" {
		return nil
	}
	return []byte(header.Line + strings.ReplaceAll(lines, "|", "\r\n") + "\r\n\r\n")
}

func (w *world) write(key, lines string) *Result {
	return w.apply(AppendPublish(nil, key, headerLines(lines), []byte("v")))[0]
}

func TestKeepTTL(t *testing.T) {
	for _, c := range []struct {
		name   string
		leases bool
		writes []string // headers, two seconds apart
		want   time.Duration
	}{
		{"inherited twice", true, []string{"Nats-TTL: 3s", "", "X: y"}, 3 * time.Second},
		{"empty header", true, []string{"Nats-TTL: 3s", "Nats-TTL:", ""}, 3 * time.Second},
		{"own TTL", true, []string{"Nats-TTL: 3s", "Nats-TTL: 9s", ""}, 9 * time.Second},
		{"never", true, []string{"Nats-TTL: 3s", "Nats-TTL: never", ""}, 0},
		{"delete", true, []string{"Nats-TTL: 3s", "KV-Operation: DEL"}, 0},
		{"after a purge", true, []string{"KV-Operation: PURGE|Nats-TTL: 3s", ""}, 0},
		{"expired", true, []string{"Nats-TTL: 1s", ""}, 0},
		{"log of an earlier format", false, []string{"Nats-TTL: 3s", ""}, 0},
	} {
		for _, batch := range []bool{false, true} {
			w := newWorld(t)
			w.bucket(c.leases, func(c *api.StreamConfig) { c.Metadata = map[string]string{api.MetadataKeepTTL: "true"} })
			for _, lines := range c.writes {
				w.now += 2 * time.Second
				if batch {
					w.apply(EncodeBatch(AppendMember(nil, "a.k", headerLines(lines), nil)))
				} else {
					w.write("a.k", lines)
				}
				w.restart()
			}
			m, _, err := w.s.Last("a.k")
			if got := time.Duration(max(m.Expires-m.Time, 0)); err != nil || got != c.want || int(m.Seq) != len(c.writes) {
				t.Errorf("%s, batch %v: revision %d has TTL %v, want %v (%v)", c.name, batch, m.Seq, got, c.want, err)
			}
		}
	}
}
