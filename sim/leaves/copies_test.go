package leaves

import (
	"encoding/json"
	"fmt"
	"maps"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/sim/simnet"
)

// A bucket at the hub fills up, and its keys expire without markers, while servers crash and links break. Both sites have
// mirrors and sources with its size limit, and with a smaller one.

const originBytes, smallerBytes = 6000, 1500

// bucketCopy is a mirror or source of the hub's bucket "o".
type bucketCopy struct {
	site            *site
	name            string
	mirror, smaller bool
}

func TestCopiesFollowTheirOrigin(t *testing.T) {
	for seed := *firstSeed; seed < *firstSeed+*seeds; seed++ {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			dir := t.TempDir()
			synctest.Test(t, func(t *testing.T) {
				w := newWorld(t, seed, dir)
				w.eachLink(w.edge.servers, func(l *simnet.Link) { l.Delay = 15 * time.Millisecond })
				defer w.startAll()()
				copies := w.createCopies(seed)
				w.fillAndEmpty(copies)
				w.expireWhileApart(copies)
			})
		})
	}
}

func (s *site) create(cfg api.StreamConfig) {
	body, _ := json.Marshal(cfg)
	s.mustCall("STREAM.CREATE."+cfg.Name, string(body), new(struct{}))
}

func (w *world) createCopies(seed uint64) (all []bucketCopy) {
	b := kv.Bucket{Name: "o", History: 2, Replicas: 3, MaxValueBytes: 100, MaxBytes: originBytes, Metadata: map[string]string{api.MetadataRetain: "1h"}}
	b.Engine = []string{"rocksdb", "file"}[seed%2]
	origin := b.StreamConfig()
	origin.AllowMsgTTL = true
	if seed%3 == 2 { // Most copies at the hub then read it from another server.
		origin.Replicas = 1
	}
	w.hub.create(origin)
	for i := range 8 {
		c := bucketCopy{[]*site{w.hub, w.edge}[i%2], fmt.Sprint("a-longer-name-", i), i&2 != 0, i&4 != 0}
		b.Name = c.name
		cfg := b.StreamConfig()
		from := &api.StreamSource{Name: "KV_o", SubjectTransforms: []api.SubjectTransform{{Source: "$KV.o.>", Destination: kv.Subject(c.name, ">")}}}
		if c.site == w.edge {
			from.External = &api.ExternalStream{APIPrefix: "$JS.hub.API"}
		}
		if c.smaller {
			cfg.MaxBytes = smallerBytes
		}
		if c.mirror {
			cfg.Mirror, cfg.Subjects = from, nil
		} else {
			cfg.Sources = []*api.StreamSource{from}
		}
		c.site.create(cfg)
		all = append(all, c)
	}
	return all
}

// put writes a key of the origin without waiting for the outcome.
func (w *world) put(key, value string, block []byte) {
	if p := w.hub.servers[w.random.IntN(3)].ready(); p != nil {
		p.account.Load().Publish(nil, kv.Subject("o", key), p.inbox(), block, []byte(value))
	}
	time.Sleep(20 * time.Millisecond)
}

// disturb crashes a server, or resets the leaf connections.
func (w *world) disturb() {
	if w.random.IntN(3) == 0 {
		for i := range 9 {
			w.net.BreakAll(w.edge.servers[i/3].address, w.hub.servers[i%3].address)
		}
		return
	}
	s := w.servers()[w.random.IntN(6)]
	w.note("restart %s", s.name)
	s.kill(false)
	s.start()
}

func (s *site) info(bucket string) (info api.StreamInfo) {
	s.mustCall("STREAM.INFO.KV_"+bucket, `{"subjects_filter":">"}`, &info)
	return info
}

// keys returns the current values of a bucket.
func (s *site) keys(bucket string) map[string]string {
	all := make(map[string]string)
	for subj := range s.info(bucket).State.Subjects {
		var reply struct{ Message api.StoredMessage }
		s.mustCall("STREAM.MSG.GET.KV_"+bucket, fmt.Sprintf(`{"last_by_subj":%q}`, subj), &reply)
		if key, _ := kv.Key(bucket, subj); !header.IsMarker(reply.Message.Header) {
			all[key] = string(reply.Message.Data)
		}
	}
	return all
}

func (c bucketCopy) progress() *api.StreamSourceInfo {
	info := c.site.info(c.name)
	return append(info.Sources, info.Mirror)[0]
}

func (w *world) awaitCopy(c bucketCopy) {
	w.t.Helper()
	want := w.hub.keys("o")
	w.await(fmt.Sprintf("%s equals its origin", c.name), time.Minute, func() bool {
		p := c.progress()
		return p.Error == nil && p.Lag == 0 && p.Skipped == nil && maps.Equal(c.site.keys(c.name), want)
	})
}

func (w *world) fillAndEmpty(copies []bucketCopy) {
	for n := 0; w.hub.info("o").State.Bytes < originBytes-140; n++ {
		for range 15 {
			w.put(fmt.Sprint("k", w.random.IntN(40)), fmt.Sprintf("%0100d", w.random.Int()), nil)
		}
		if n < 2 {
			w.disturb()
		}
	}
	time.Sleep(10 * time.Second)
	for _, c := range copies {
		if !c.smaller {
			w.awaitCopy(c)
			continue
		}
		w.await(c.name+" reports that it is full", time.Minute, func() bool { return strings.Contains(c.progress().Stopped(), "maximum bytes") })
		if i := c.site.info(c.name); int64(i.State.Bytes)-*i.Allowance > smallerBytes {
			w.t.Errorf("%s holds %d bytes", c.name, i.State.Bytes)
		}
	}
	// The keys that stay were written before the markers, so the smaller copies need them while they are still full.
	purge := header.Add(header.Add(nil, header.Operation, "PURGE"), header.Rollup, "sub")
	w.disturb()
	w.await("the origin shrinks", time.Minute, func() bool {
		left := w.hub.keys("o")
		for i := 4; i < 40; i++ {
			if key := fmt.Sprint("k", i); left[key] != "" {
				w.put(key, "", purge)
			}
		}
		return len(left) <= 4
	})
	time.Sleep(w.upTo(10 * time.Second))
	w.disturb()
	for _, c := range copies {
		w.awaitCopy(c)
	}
}

func (w *world) expireWhileApart(copies []bucketCopy) {
	const ttl = 20 * time.Second
	time.Sleep(10 * time.Second)
	for _, value := range []string{"old", "new"} {
		w.await("the session is stored", time.Minute, func() bool {
			w.put("session", value, header.Add(nil, header.TTL, map[string]string{"old": "never", "new": ttl.String()}[value]))
			return w.hub.keys("o")["session"] == value
		})
	}
	for _, c := range copies {
		w.awaitCopy(c)
	}
	w.eachLink(w.edge.servers, func(l *simnet.Link) { l.Cut = true })
	w.disturb()
	time.Sleep(ttl)
	want := w.hub.keys("o")
	if want["session"] != "" {
		w.t.Errorf("the session is %q after its TTL", want["session"])
	}
	for _, c := range copies {
		if got := c.site.keys(c.name); c.mirror && !maps.Equal(got, want) {
			w.t.Errorf("%s has %d keys instead of %d, and the session is %q", c.name, len(got), len(want), got["session"])
		}
	}
}
