package clusters

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/kv"
)

const (
	clientsPerHost = 2
	keys           = 6
	pause          = 60 * time.Millisecond // between two operations of a client, in the mean
)

// bucket is a bucket as its users know it.
type bucket struct {
	kv.Bucket
	history *history
	seldom  bool        // one write of many goes to it
	leaving atomic.Bool // it is about to be deleted: nobody begins anything
	users   atomic.Int64
	excused atomic.Bool // kept in memory, and most of its servers lost theirs at one time: it may have begun anew
}

// mortal begins keys that have values which expire.
const mortal = "mortal-"

// enter begins to use a bucket, unless it is about to be deleted. Whoever may, calls leave.
func (b *bucket) enter() bool {
	b.users.Add(1)
	if b.leaving.Load() {
		b.users.Add(-1)
		return false
	}
	return true
}

func (b *bucket) leave() { b.users.Add(-1) }

// ifPresent runs an operation unless the bucket is being recreated. A goroutine that outlives its actor must use it,
// because an operation on the new bucket would otherwise be recorded in the history of the old one.
func (b *bucket) ifPresent(operation func()) {
	if b.enter() {
		defer b.leave()
		operation()
	}
}

// kinds are the buckets that there are.
var kinds = []struct {
	name, engine string
	seldom       bool // used
}{{"file", "file", false}, {"rocksdb", "rocksdb", false}, {"memory", "memory", false}, {"quiet", "file", true}}

// load has clients use buckets while there are faults.
func (w *world) load() {
	for i, kind := range kinds {
		b := &bucket{Bucket: kv.Bucket{Name: kind.name, Engine: kind.engine, History: 1 + i%3, Replicas: 3, LeaseReads: w.leaseReads()}, seldom: kind.seldom}
		b.MaxValueBytes, b.MaxBytes, b.Metadata = -1, -1, w.retention(kind.engine)
		b.history = &history{bucket: b.Name, keep: b.History, clocks: true}
		if !w.within(healTime, "create "+b.Name, func() error {
			_, err := w.hosts[0].call("STREAM.CREATE."+kv.StreamName(b.Name), b.StreamConfig())
			return err
		}) {
			return
		}
		w.buckets = append(w.buckets, b) // No faults yet, so nobody else looks at them.
	}
	var clients sync.WaitGroup
	for i := range clientsPerHost * len(w.hosts) {
		c := &client{w: w, home: w.hosts[i%len(w.hosts)], name: fmt.Sprint("c", i+1), random: rand.New(rand.NewPCG(w.seed, 100+uint64(i)))}
		clients.Go(c.run)
	}
	for i := range w.hosts {
		c := &client{w: w, home: w.hosts[i], name: fmt.Sprint("w", i+1), random: rand.New(rand.NewPCG(w.seed, 500+uint64(i)))}
		w.watching.Go(c.share)
	}
	for i := range w.hosts {
		c := &client{w: w, home: w.hosts[i], name: fmt.Sprint("t", i+1), random: rand.New(rand.NewPCG(w.seed, 600+uint64(i)))}
		clients.Go(c.trade)
	}
	for i, h := range w.hosts {
		random := rand.New(rand.NewPCG(w.seed, 300+uint64(i)))
		w.watching.Go(func() { w.watch(h, random) })
	}
	for i := range 2 {
		random := rand.New(rand.NewPCG(w.seed, 400+uint64(i)))
		clients.Go(func() { w.work(random) })
	}
	for i, b := range w.buckets {
		if b.retains() && !b.seldom {
			c := &client{w: w, home: w.hosts[i%len(w.hosts)], name: fmt.Sprint("e", i+1), random: w.randomOf("expiring " + b.Name)}
			clients.Go(func() { c.writeExpiring(b) })
		}
	}
	w.harm(*span)
	w.resting.Store(true)
	clients.Wait()
}

// watch has a server watched: for a while one bucket, then another. The last watcher stays until the end.
func (w *world) watch(h *host, random *rand.Rand) {
	for n := 1; !w.done.Load() && !w.over(); n++ {
		b := w.buckets[random.IntN(len(w.buckets))]
		if !b.enter() {
			time.Sleep(time.Second)
			continue
		}
		v := &watcher{w: w, home: h, b: b, h: b.history, name: fmt.Sprint("watcher", n, h.name), pulls: random.IntN(2) == 0}
		b.history.mu.Lock()
		b.history.watchers = append(b.history.watchers, v)
		b.history.mu.Unlock()
		v.run()
		b.leave()
	}
}

// client uses buckets by way of one server.
type client struct {
	w      *world
	home   *host
	name   string
	random *rand.Rand
	wrote  int
	size   int   // of its values; 0: any
	sent   *sent // to be repeated, or nil
}

func (c *client) run() {
	for !c.w.resting.Load() && !c.w.over() {
		time.Sleep(time.Duration(c.random.Int64N(int64(2 * pause))))
		b := c.w.buckets[c.random.IntN(len(c.w.buckets))]
		if b.seldom && c.random.IntN(50) > 0 {
			continue
		}
		if c.random.IntN(30) == 0 {
			c.repeat()
		}
		if b.enter() {
			key := fmt.Sprint("k", c.random.IntN(keys))
			if c.random.IntN(5) == 0 {
				key = mortal + key
			}
			c.use(b, key)
			b.leave()
		}
	}
}

// use does one operation on a key.
func (c *client) use(b *bucket, key string) {
	switch draw := c.random.IntN(100); {
	case draw < 45:
		c.get(b, key)
	case draw < 75:
		o := &op{key: key, expect: -1}
		if strings.HasPrefix(key, mortal) && c.random.IntN(3) > 0 {
			o.ttl = time.Duration(1+c.random.IntN(8)) * time.Second
		}
		c.write(b, o)
	case draw < 85:
		if e, err := c.get(b, key); err == nil {
			c.write(b, &op{key: key, expect: int64(e.rev)})
		}
	case draw < 90:
		c.write(b, &op{key: key, expect: int64(c.random.IntN(50))})
	case draw < 96:
		c.write(b, &op{key: key, marker: "DEL", expect: -1})
	default:
		c.write(b, &op{key: key, marker: "PURGE", expect: -1})
	}
}

func (c *client) get(b *bucket, key string) (e entry, err error) {
	o := b.history.start(&op{who: c.name + "@" + c.home.name, key: key})
	m, err := c.home.request("$JS.API.DIRECT.GET."+kv.StreamName(b.Name)+"."+kv.Subject(b.Name, key), "", nil)
	if err == nil {
		e, err = m.entry()
	}
	b.history.finish(o, e, err)
	c.count(b, o)
	return e, err
}

// write puts, deletes or purges. The value names the write, so that whoever reads it knows which it was.
func (c *client) write(b *bucket, o *op) {
	c.wrote++
	o.who, o.write, o.value = c.name+"@"+c.home.name, true, fmt.Sprint(c.name, "-", c.wrote)
	header := []string{"Sim-Write: " + o.value}
	if o.marker != "" {
		header = append(header, "KV-Operation: "+o.marker)
	}
	if o.marker == "PURGE" {
		header = append(header, "Nats-Rollup: sub")
	}
	named := c.wrote%4 == 0
	if named {
		header = append(header, "Nats-Msg-Id: "+o.value)
	}
	if o.expect >= 0 {
		header = append(header, "Nats-Expected-Last-Subject-Sequence: "+strconv.FormatInt(o.expect, 10))
	}
	if o.ttl > 0 {
		header = append(header, "Nats-TTL: "+o.ttl.String())
	}
	var data []byte
	if o.marker == "" {
		data = fill(o.value, cmp.Or(c.size, 16<<c.random.IntN(8)))
	}
	b.history.start(o)
	var e entry
	s := &sent{b, b.history, o, kv.Subject(b.Name, o.key), strings.Join(header, "\r\n"), data}
	m, err := c.home.request(s.subject, s.header, s.data)
	if err == nil {
		e.rev, err = m.result()
	}
	b.history.finish(o, e, err)
	c.count(b, o)
	if named {
		c.sent = s
	}
}

// fill makes a value of a name, from which can be told whether it is whole.
func fill(name string, size int) []byte {
	return []byte(strings.Repeat(name+";", size/(len(name)+1)+1))
}

func whole(name string, data []byte) bool {
	n := len(name) + 1
	return len(data) >= n && len(data)%n == 0 && string(data) == strings.Repeat(name+";", len(data)/n)
}

// count counts an operation, and notes it if it is being watched or was not answered.
func (c *client) count(b *bucket, o *op) {
	c.w.asked.Add(1)
	if o.err == nil || errors.Is(o.err, errRefused) {
		c.w.answered.Add(1)
	}
	if *trace {
		c.w.note("%s %s", b.Name, o)
	}
}
