package clusters

import (
	"fmt"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/kv"
)

// A transaction reads several keys from one view, and writes some of them on the condition that they have not changed.
// Its writes get consecutive revisions or none is stored, and no reader sees only some of them.

// trade runs transactions on each bucket in turn.
func (c *client) trade() {
	for !c.w.resting.Load() && !c.w.over() {
		time.Sleep(time.Duration(c.random.Int64N(int64(6 * pause))))
		if b := c.w.buckets[c.random.IntN(len(c.w.buckets))]; b.enter() {
			c.transact(b)
			b.leave()
		}
	}
}

func (c *client) transact(b *bucket) {
	var names []string
	for _, i := range c.random.Perm(keys)[:2+c.random.IntN(3)] {
		names = append(names, fmt.Sprint("k", i))
	}
	o := b.history.start(&op{who: c.name + "@" + c.home.name, key: strings.Join(names, " ")})
	found, err := c.home.view(b, names)
	b.history.finishView(o, found, err)
	c.count(b, o)
	if err != nil {
		return
	}
	var batch []*op
	for i, f := range found {
		if i > 0 && c.random.IntN(4) == 0 {
			continue // It is only read.
		}
		w := &op{key: f.key, expect: int64(f.rev)}
		if c.random.IntN(4) == 0 {
			w.expect = -1
		}
		if c.random.IntN(6) == 0 {
			w.marker = "DEL"
		}
		batch = append(batch, w)
	}
	c.commit(b, batch)
}

// view reads the latest entries of keys from one consistent view.
func (h *host) view(b *bucket, names []string) ([]had, error) {
	subjects := make([]string, len(names))
	for i, name := range names {
		subjects[i] = fmt.Sprintf("%q", kv.Subject(b.Name, name))
	}
	all, err := h.readAll(b, `{"multi_last":[`+strings.Join(subjects, ",")+`]}`)
	if err != nil {
		return nil, err
	}
	found := make([]had, len(names))
	for i, name := range names {
		found[i].key = name
		if len(all[name]) > 0 {
			found[i].entry = all[name][0]
		}
	}
	return found, nil
}

// commit writes all of a batch, or nothing.
func (c *client) commit(b *bucket, batch []*op) {
	c.wrote++
	id := fmt.Sprint(c.name, "-", c.wrote)
	for i, o := range batch {
		o.who, o.write, o.value, o.batch, o.nth = c.name+"@"+c.home.name, true, fmt.Sprint(id, "/", i+1), batch, i
		b.history.start(o)
	}
	last, err := c.publish(b, id, batch)
	for i, o := range batch {
		var e entry
		if err == nil {
			e.rev = last - uint64(len(batch)-1-i)
		}
		b.history.finish(o, e, err)
		c.count(b, o)
	}
}

// publish sends the messages of a batch and returns the revision of the last one.
func (c *client) publish(b *bucket, id string, batch []*op) (last uint64, err error) {
	for i, o := range batch {
		header := fmt.Sprintf("Sim-Write: %s\r\nNats-Batch-Id: %s\r\nNats-Batch-Sequence: %d", o.value, id, i+1)
		if o.expect >= 0 {
			header += fmt.Sprintf("\r\nNats-Expected-Last-Subject-Sequence: %d", o.expect)
		}
		var data []byte
		if o.marker != "" {
			header += "\r\nKV-Operation: " + o.marker
		} else {
			data = fill(o.value, 16<<c.random.IntN(8))
		}
		if i == len(batch)-1 {
			m, err := c.home.request(kv.Subject(b.Name, o.key), header+"\r\nNats-Batch-Commit: 1", data)
			if err != nil {
				return 0, err
			}
			return m.result()
		}
		if l := c.home.now(); l == nil || !l.publish(kv.Subject(b.Name, o.key), "", header, data) {
			return 0, fmt.Errorf("%w: %s is down", errRefused, c.home.name)
		}
	}
	return 0, nil
}
