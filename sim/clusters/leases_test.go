package clusters

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/stream"
)

// In some runs, contenders compete for a lock: a key that is attached to a lease, and whose revision is the fencing token.
// A holder renews its lease and makes fenced writes. It then revokes the lease, or stops renewing and keeps writing, as a
// process does after a pause. All times are the simulation's true time.

const (
	lockKey, fencedKey = "lock", "fenced"

	contenders = 3
	// leaseSlack covers the leader's checks of its leases, the commit of an expiry, and a slow disk.
	leaseSlack = 2 * time.Second
	// prompt is the longest request after which the bucket counts as having been available.
	prompt = 300 * time.Millisecond
)

// locking is the bucket of the lock, and everything that its holders were told.
type locking struct {
	*bucket
	wrongClocks bool

	mu      sync.Mutex
	term    uint64
	tenures []*tenure
}

// tenure is one acquisition of the lock. Its contender owns it until the run is judged.
type tenure struct {
	name, lease string
	ttl         time.Duration
	token       uint64

	firstTerm, lastTerm uint64 // before the grant, and after the acquisition

	requested, acquired time.Time
	queued              time.Time // when a queuer learned that it has a place
	validUntil          time.Time // promised by the grant and the confirmed renewals, and cut short by a revocation
	doubtful            bool      // a renewal may still be on its way
	fenced              []uint64  // the revisions of its acknowledged fenced writes
	data                uint64    // the revision of a value that it put in the lock's key
}

func (t *tenure) String() string {
	return fmt.Sprintf("%s (lease %s, token %d)", t.name, t.lease, t.token)
}

func TestLeases(t *testing.T) { runContenders(t, "elections") }

func runContenders(t *testing.T, actor string) {
	defer func(faults string) { *only = faults }(*only)
	*only = actor
	script(t, 1, 3, func(t *testing.T, w *world) {
		w.harm(*span)
		w.resting.Store(true)
		w.done.Store(true)
		w.watching.Wait()
		if !w.over() && w.answered.Load() == 0 {
			t.Error("no contender acquired the lock")
		}
	})
}

func init() {
	actors["elections"] = (*actor).elections
	companions = append(companions, "elections")
}

// elections runs the contenders, and disturbs their bucket until the faults end. The seeds of "make test-all" leave that to
// TestLeases, unless -faults asks for it.
func (a *actor) elections() {
	if *only == "" && (a.w.seed <= 200 || slices.Contains(failed, a.w.seed)) {
		return
	}
	for l := a.contend(); l != nil && time.Now().Before(a.end) && !a.w.over(); a.pause(6 * time.Second) {
		a.elect(l)
	}
}

// mayHave reports whether harm has drawn a kind of fault.
func (w *world) mayHave(fault string) bool {
	return slices.Contains(strings.Fields(*only), fault) || *only == "" && w.randomOf(fault).IntN(10) < 6
}

// newLocking creates the bucket of a lock. It is not one of w.buckets, because its revisions are not in a history.
func (a *actor) newLocking(name string) *locking {
	w := a.w
	b := &bucket{Bucket: kv.Bucket{Name: name, Engine: []string{"file", "rocksdb"}[w.seed%2], History: 1, Replicas: 3, MaxValueBytes: -1, MaxBytes: -1}}
	cfg := b.StreamConfig()
	cfg.MaxMsgsPerSubject = 1 << 20 // The judge needs every revision.
	cfg.AllowMsgTTL = name == "counters"
	if !w.within(longest, "create "+b.Name, func() error {
		_, err := a.host().call("STREAM.CREATE."+cfg.Name, cfg)
		return err
	}) {
		return nil
	}
	return &locking{bucket: b, wrongClocks: w.mayHave("clocks") || w.mayHave("excursions")}
}

// contend starts the contenders, which are judged after the other clients.
func (a *actor) contend() *locking {
	w, l := a.w, a.newLocking("locks")
	if l == nil {
		return nil
	}
	var clients sync.WaitGroup
	for i := range contenders {
		c := &contender{w: w, l: l, name: fmt.Sprint("l", i+1), random: rand.New(rand.NewPCG(w.seed, 2600+uint64(i)))}
		clients.Go(c.run)
	}
	w.watching.Go(func() {
		for clients.Wait(); !w.done.Load(); {
			time.Sleep(time.Second)
		}
		w.judgeLocking(l)
	})
	return l
}

// elect moves a replica of the lock's bucket, or has its leader step down again and again, more often than any TTL.
func (a *actor) elect(l *locking) {
	name := kv.StreamName(l.Name)
	if h := a.host(); len(a.w.hosts) > 3 && a.random.IntN(4) == 0 {
		a.strike(l.bucket, func() error {
			_, err := a.host().call("STREAM.PEER.REMOVE."+name, map[string]any{"peer": h.name})
			return err
		}, l.Name+" is to leave "+h.name)
		return
	}
	a.w.note("%s has one election after another", l.Name)
	for n := 4 + a.random.IntN(20); n > 0 && time.Now().Before(a.end); n-- {
		_, _ = a.host().call("STREAM.LEADER.STEPDOWN."+name, nil) // Without a leader, there is an election anyway.
		time.Sleep(time.Duration(600+a.random.IntN(300)) * time.Millisecond)
	}
}

type contender struct {
	w      *world
	l      *locking
	name   string
	random *rand.Rand
	home   *host
}

func (c *contender) active() bool { return !c.w.resting.Load() && !c.w.over() }

func (c *contender) run() {
	for n := 1; c.active(); n++ {
		time.Sleep(time.Duration(c.random.Int64N(int64(400 * time.Millisecond))))
		c.move()
		if t := c.acquire(fmt.Sprint(c.name, "-", n)); t != nil && c.hold(t) {
			if c.random.IntN(2) == 0 {
				c.release(t)
			} else {
				c.lapse(t)
			}
		}
	}
}

// move reconnects to any server.
func (c *contender) move() { c.home = c.w.hosts[c.random.IntN(len(c.w.hosts))] }

// acquire returns nil unless it is certain that the contender got the lock.
func (c *contender) acquire(name string) *tenure {
	m, err := c.home.request("$JS.API.DIRECT.GET."+kv.StreamName(c.l.Name)+"."+kv.Subject(c.l.Name, lockKey), "", nil)
	if err != nil {
		return nil
	}
	held, err := m.entry()
	if err != nil || held.rev != 0 && held.op == "" {
		return nil
	}
	t := &tenure{name: name, ttl: time.Duration(1+c.random.IntN(3)) * time.Second, firstTerm: c.term()}
	t.validUntil = time.Now().Add(t.ttl)
	var granted api.LeaseResponse
	if m, err = c.home.call("CLEAT.LEASE.GRANT."+c.l.Name, api.LeaseGrantRequest{TTL: t.ttl}); err != nil || json.Unmarshal(m.data, &granted) != nil {
		return nil
	}
	t.lease, t.requested = granted.ID, time.Now()
	if t.token, err = c.write(t, lockKey, fmt.Sprintf("%s: %s\r\nNats-Expected-Last-Subject-Sequence: %d", api.HeaderLease, t.lease, held.rev)); err != nil {
		return nil
	}
	t.acquired, t.lastTerm = time.Now(), c.term()
	c.record(t)
	return t
}

func (c *contender) record(t *tenure) {
	c.w.asked.Add(1)
	c.w.answered.Add(1)
	c.w.note("%s has the lock for %s", t, t.ttl)
	c.l.mu.Lock()
	defer c.l.mu.Unlock()
	c.l.tenures = append(c.l.tenures, t)
}

// hold renews the lease for a while, and reports whether it may still exist.
func (c *contender) hold(t *tenure) bool {
	for range c.random.IntN(16) {
		time.Sleep(time.Duration(c.random.Int64N(int64(t.ttl * 2 / 3))))
		sent := time.Now()
		_, err := c.home.call("CLEAT.LEASE.RENEW."+c.l.Name+"."+t.lease, nil)
		t.doubtful = t.doubtful || err != nil || time.Since(sent) > prompt
		switch {
		case refusedWith(err, api.ErrLeaseNotFound):
			c.ended(t)
			return false
		case err != nil:
			c.move()
		default:
			t.validUntil = sent.Add(t.ttl)
			if refusedWith(c.writeFenced(t), api.ErrWrongLastSequence) {
				c.ended(t)
				return false
			}
		}
		if !c.active() {
			break
		}
	}
	return true
}

func (c *contender) release(t *tenure) {
	if now := time.Now(); now.Before(t.validUntil) {
		t.validUntil = now
	}
	if _, err := c.home.call("CLEAT.LEASE.REVOKE."+c.l.Name+"."+t.lease, nil); err == nil {
		c.ended(t)
	}
}

// lapse stops renewing, and makes fenced writes until one is refused. Two prompt writes in a row in one term show that
// the bucket had a leader between them, so that time counts against the lease.
func (c *contender) lapse(t *tenure) {
	c.w.note("%s stops renewing", t)
	var inTerm, total time.Duration
	var last time.Time
	for term := c.term(); c.active(); time.Sleep(100 * time.Millisecond) {
		sent := time.Now()
		err := c.writeFenced(t)
		switch now := c.term(); {
		case refusedWith(err, api.ErrWrongLastSequence):
			c.ended(t)
			return
		case now != term:
			term, inTerm, last = now, 0, time.Time{}
		case err != nil || time.Since(sent) > prompt:
			last = time.Time{}
			c.move()
		default:
			if !last.IsZero() {
				inTerm, total = inTerm+sent.Sub(last), total+sent.Sub(last)
			}
			last = sent
		}
		// Once its extensions are used up, the deadline of a lease depends on the servers' clocks.
		if !t.doubtful && (inTerm > t.ttl+leaseSlack || !c.l.wrongClocks && total > (stream.LeaseExtensionsMax+1)*t.ttl+leaseSlack) {
			c.w.violated(fmt.Errorf("%s outlives its bound: not renewed for %s with a leader, %s of that in one term", t, total, inTerm))
		}
	}
}

// ended checks a lease that the contender now knows to have ended.
func (c *contender) ended(t *tenure) {
	c.w.note("%s has ended", t)
	if now := time.Now(); now.Before(t.validUntil) && c.l.promised(t, c.term()) {
		c.w.violated(fmt.Errorf("%s has expired %s early", t, t.validUntil.Sub(now)))
	}
	if c.writeFenced(t) == nil {
		c.w.violated(fmt.Errorf("%s makes a fenced write after its lease has ended", t))
	}
	if _, err := c.write(t, "late", api.HeaderLease+": "+t.lease); err == nil {
		c.w.violated(fmt.Errorf("%s attaches a key after its lease has ended", t))
	}
}

func (c *contender) writeFenced(t *tenure) error {
	const expected = "Nats-Expected-Last-Subject-Sequence"
	rev, err := c.write(t, fencedKey, fmt.Sprintf("%s: %d\r\n%[1]s-Subject: %[3]s", expected, t.token, kv.Subject(c.l.Name, lockKey)))
	if err == nil {
		t.fenced = append(t.fenced, rev)
	}
	return err
}

// write publishes as a client connection, because the server drops the lease of a message that it sends itself.
func (c *contender) write(t *tenure, key, hdr string) (uint64, error) {
	l, p := c.home.now(), c.home.open()
	if l == nil || p == nil {
		return 0, errRefused
	}
	answer := make(chan *message, 1)
	inbox, stop := l.listen(func(m *broker.Msg) { answer <- newMessage(m) })
	defer stop()
	conn := p.account.Broker().NewClient(0, nil, 0) // It has no subscription, so it is never written to.
	defer conn.Close()
	conn.Bind(p.account, broker.Identity{}, broker.Traits{Headers: true})
	var out broker.Batch
	block := header.Line + "Sim-Write: " + t.name + "\r\n" + hdr + "\r\n\r\n"
	conn.Publish(&out, nil, []byte(kv.Subject(c.l.Name, key)), []byte(inbox), []byte(block), fill(t.name, 1))
	out.Flush()
	select {
	case m := <-answer:
		return m.result()
	case <-time.After(patience):
		return 0, errUnknown
	}
}

// term returns the highest term of the lock's bucket so far.
func (c *contender) term() uint64 {
	c.l.mu.Lock()
	defer c.l.mu.Unlock()
	for _, h := range c.w.hosts {
		if s := h.stream(c.l.bucket); s != nil {
			st, _ := s.ReplicaStatus()
			c.l.term = max(c.l.term, st.Term)
		}
	}
	return c.l.term
}

// promised reports whether a lease must last for its TTL, as of a term. A wrong clock may end one that has used up its
// extensions.
func (l *locking) promised(t *tenure, term uint64) bool {
	return !l.wrongClocks || term-t.firstTerm <= stream.LeaseExtensionsMax
}

func refusedWith(err error, want *api.Error) bool {
	r, ok := errors.AsType[*refusal](err)
	return ok && r.what.ErrCode == want.ErrCode
}

// judgeLocking waits until the leases of all contenders have expired, and checks the tenures against the bucket.
func (w *world) judgeLocking(l *locking) {
	var stored map[string][]entry
	if !w.within(healTime, "all leases expire", func() (err error) {
		if stored, _, err = w.hosts[0].read(l.bucket); err == nil && len(stored[lockKey]) > 0 && stored[lockKey][len(stored[lockKey])-1].op == "" {
			err = errors.New("the lock is held")
		}
		return err
	}) {
		return
	}
	if err := l.judge(stored); err != nil {
		w.violated(err)
	}
	w.within(healTime, "all replicas of "+l.Name+" hold the same", (&world{hosts: w.hosts, buckets: []*bucket{l.bucket}}).equal)
}

func (l *locking) judge(stored map[string][]entry) error {
	slices.SortFunc(l.tenures, func(a, b *tenure) int { return cmp.Compare(a.token, b.token) })
	for i, older := range l.tenures {
		for _, newer := range l.tenures[i+1:] {
			switch {
			case older.token == newer.token || newer.acquired.Before(older.requested):
				return fmt.Errorf("tokens do not rise: %s acquired the lock before %s", newer, older)
			case newer.acquired.Before(older.validUntil) && l.promised(older, newer.lastTerm):
				return fmt.Errorf("two valid holders: %s acquired the lock %s before the lease of %s could end", newer, older.validUntil.Sub(newer.acquired), older)
			}
		}
		for _, rev := range older.fenced {
			if !slices.Contains(stored[fencedKey], entry{rev: rev, value: older.name}) {
				return fmt.Errorf("the fenced write of %s at revision %d is lost", older, rev)
			}
		}
	}
	for _, e := range stored[fencedKey] {
		i, _ := slices.BinarySearchFunc(stored[lockKey], e.rev, func(lock entry, rev uint64) int { return cmp.Compare(lock.rev, rev) })
		if i == 0 || stored[lockKey][i-1].value != e.value {
			return fmt.Errorf("the fenced write %s was stored while its writer did not hold the lock", e)
		}
	}
	return nil
}
