package clusters

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/kv"
)

// judge asks everybody after the last fault, and holds all that was said against the promises.
func (w *world) judge() {
	for _, b := range w.buckets {
		for i, h := range w.hosts {
			c := &client{w: w, home: h, name: fmt.Sprint("last", i+1), random: rand.New(rand.NewPCG(w.seed, 200+uint64(i)))}
			if !w.within(healTime, b.Name+" answers at "+h.name, func() error {
				err := c.usable(b)
				if err != nil {
					err = fmt.Errorf("%w; its members: %s; of the meta group: %s", err, w.membership(b), w.metaMembers())
				}
				return err
			}) {
				return
			}
		}
	}
	if w.endures() && w.within(healTime, "all replicas are there before the gray fault", w.equal) {
		w.endure(w.randomOf("gray").Uint64())
	}
	time.Sleep(expiryTime)
	for _, b := range w.buckets {
		if b.excused.Load() {
			continue
		}
		if err := w.verdict(b); err != nil {
			w.violated(err)
			return
		}
	}
	w.within(healTime, "all replicas are there and hold the same", w.equal)
}

// usable writes a key and reads it.
func (c *client) usable(b *bucket) error {
	o := &op{key: "last", expect: -1}
	c.write(b, o)
	if o.err != nil {
		return o.err
	}
	_, err := c.get(b, "last")
	return err
}

// verdict judges one bucket.
func (w *world) verdict(b *bucket) error {
	found, when := make([]map[string][]entry, len(w.hosts)), make([]interval, len(w.hosts))
	var last uint64
	for i, h := range w.hosts {
		if !w.within(healTime, "read all of "+b.Name+" at "+h.name, func() (err error) {
			when[i].from = time.Now()
			found[i], last, err = h.read(b)
			when[i].to = time.Now()
			return err
		}) {
			return nil
		}
		for key, all := range found[i] {
			for _, e := range all {
				o := b.history.start(&op{who: "last@" + h.name, key: key})
				o.old = true
				b.history.finish(o, e, nil)
			}
		}
	}
	if w.resume(b, last); !w.caughtUp(b, last) {
		return nil
	}
	j, err := b.history.judge(last)
	if err != nil {
		return err
	}
	for i, h := range w.hosts {
		if err := j.holds(h.name, found[i], when[i]); err != nil {
			return err
		}
	}
	if err := w.served(b, found[0]); err != nil {
		return err
	}
	for _, v := range b.history.watchers {
		if err := j.complete(v); err != nil {
			return err
		}
	}
	return nil
}

// caughtUp waits until all watchers of a bucket have heard of a revision.
func (w *world) caughtUp(b *bucket, last uint64) bool {
	return w.within(healTime, "all watchers of "+b.Name+" are told", func() error {
		h := b.history
		h.mu.Lock()
		defer h.mu.Unlock()
		for _, v := range h.watchers {
			if n := len(v.seen); n == 0 || v.seen[n-1].rev < last {
				return fmt.Errorf("%s at %s has %d of %d", v.name, v.home.name, v.last, last)
			}
		}
		return nil
	})
}

// read returns all that a bucket holds, by key.
func (h *host) read(b *bucket) (all map[string][]entry, last uint64, err error) {
	m, err := h.call("STREAM.INFO."+kv.StreamName(b.Name), nil)
	if err != nil {
		return nil, 0, err
	}
	var info struct {
		State struct {
			Last uint64 `json:"last_seq"`
		}
	}
	if err := json.Unmarshal(m.data, &info); err != nil {
		return nil, 0, err
	}
	all, err = h.readAll(b, `{"seq":1,"batch":10000,"next_by_subj":">"}`)
	return all, info.State.Last, err
}

// readAll returns what a direct get of several messages answers, by key.
func (h *host) readAll(b *bucket, request string) (map[string][]entry, error) {
	l := h.now()
	if l == nil {
		return nil, errRefused
	}
	var mu sync.Mutex
	var come []*message
	complete := make(chan []*message, 1)
	inbox, stop := l.listen(func(m *broker.Msg) {
		mu.Lock()
		defer mu.Unlock()
		if come = append(come, newMessage(m)); come[len(come)-1].status != "" && len(complete) == 0 {
			complete <- come
		}
	})
	defer stop()
	if !l.publish("$JS.API.DIRECT.GET."+kv.StreamName(b.Name), inbox, "", []byte(request)) {
		return nil, fmt.Errorf("%w: nobody answers a direct get", errRefused)
	}
	select {
	case <-time.After(patience):
		return nil, errUnknown
	case answers := <-complete:
		return b.byKey(answers)
	}
}

// byKey reads the answers to a direct get of several messages. The last one is a status.
func (b *bucket) byKey(answers []*message) (map[string][]entry, error) {
	all := map[string][]entry{}
	for _, m := range answers {
		if strings.HasPrefix(m.status, "204") || strings.HasPrefix(m.status, "404") {
			break
		}
		e, err := m.entry()
		if err != nil {
			return nil, err
		}
		key := strings.TrimPrefix(m.header["Nats-Subject"], kv.Subject(b.Name, ""))
		all[key] = append(all[key], e)
	}
	return all, nil
}

// equal compares the replicas of each bucket and of the meta group.
func (w *world) equal() error {
	sums := map[string]string{}
	compare := func(what, server, sum string) error {
		for where, other := range sums {
			if bucket, _, _ := strings.Cut(where, "@"); bucket == what && other != sum {
				return fmt.Errorf("%s@%s holds %s, %s %s", what, server, sum, where, other)
			}
		}
		sums[what+"@"+server] = sum
		return nil
	}
	for _, h := range w.hosts {
		p := h.open()
		if p == nil {
			return fmt.Errorf("%s is down", h.name)
		}
		d, err := p.cluster.MetaDigest()
		if err == nil {
			err = compare("meta", h.name, strconv.FormatUint(d.Applied, 10)+" "+d.Sum)
		}
		if err != nil {
			return err
		}
		for _, b := range w.buckets {
			s := p.cluster.Stream("$G", kv.StreamName(b.Name))
			if s == nil {
				return fmt.Errorf("%s does not know %s", h.name, b.Name)
			}
			if a := s.Assignment(); a.Plan != nil || len(a.Members()) != a.Config.Replicas {
				return fmt.Errorf("%s has %d of %d replicas, and the plan %+v: %s", b.Name, len(a.Members()), a.Config.Replicas, a.Plan, w.membership(b))
			}
			if _, has := s.Assignment().On(p.cluster.ServerID()); !has {
				continue
			}
			if s.Machine() == nil {
				return fmt.Errorf("%s has no state of %s", h.name, b.Name)
			}
			d, err := s.Digest()
			if err == nil {
				err = compare(b.Name, h.name, strconv.FormatUint(d.Applied, 10)+" "+d.Sum)
			}
			if err != nil {
				return err
			}
		}
	}
	return nil
}
