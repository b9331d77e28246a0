package clusters

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/sim/simfs"
)

// forget commits writes on a majority that includes the unlucky server, corrupts the tail of that server's log, and
// then leaves it with the servers that missed those writes. It must not vote for one of them.
func (a *actor) forget() {
	h := a.w.unlucky.Load()
	var others []int
	for _, i := range a.random.Perm(len(a.w.hosts)) {
		if a.w.hosts[i] != h {
			others = append(others, i)
		}
	}
	few := len(a.w.hosts) / 2
	away, rest := others[:few], others[few:]
	a.w.note("%s will forget what is promised now", h.name)
	time.Sleep(2 * time.Second) // Wait until all servers have the earlier writes.
	a.part(away)
	time.Sleep(2 * time.Second) // Until somebody leads.
	a.pause(4 * time.Second)
	h.cutPower(simfs.Everything)
	a.spoilLog(h)
	a.join(away)
	a.part(rest)
	h.start()
	for range a.random.IntN(3) { // Detected corruption must be remembered across restarts.
		a.pause(6 * time.Second)
		h.kill()
		h.start()
	}
	a.pause(8 * time.Second)
	a.join(rest)
}

// spoilLog corrupts the tail of a log.
func (a *actor) spoilLog(h *host) {
	<-h.turn
	defer h.free()
	if h.now() != nil {
		return
	}
	for _, name := range slices.Backward(h.disk.Files()) {
		end := h.used(name)
		if !strings.Contains(name, "/wal/") || end == 0 {
			continue // It may be a preallocated segment.
		}
		at := end - 1 - a.random.Int64N(min(end, 4<<10))
		err := h.disk.FlipBit(name, at, uint(a.random.IntN(8)))
		h.w.note("%s: in %s, at %d of %d: a flipped bit: %v", h.name, strings.TrimPrefix(name, "/data/"), at, end, err)
		return
	}
}

// used returns how much of a log segment has been written. It ignores the header copy and the footer position at the
// end.
func (h *host) used(name string) int64 {
	f, err := h.disk.Open(name)
	if err != nil {
		return 0
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return 0
	}
	var page, zeros [4 << 10]byte
	for at := info.Size() - 3*int64(len(page)); at >= 0; at -= int64(len(page)) {
		if _, err := f.ReadAt(page[:], at); err != nil {
			return 0
		}
		if page != zeros {
			return at + int64(len(bytes.TrimRight(page[:], "\x00")))
		}
	}
	return 0
}

// teach adds replicas to a bucket and isolates its leader with a learner. The two are not a majority.
func (a *actor) teach() {
	b := a.w.buckets[a.random.IntN(len(a.w.buckets))]
	few := len(a.w.hosts) - 2
	if few < 3 || b.Engine == "memory" || a.w.unlucky.Load() != nil || !b.enter() {
		return
	}
	defer b.leave()
	to := bucket{Bucket: b.Bucket}
	for _, n := range []int{few, len(a.w.hosts)} {
		to.Replicas = n
		by := a.host()
		go func() {
			_, _ = by.call("STREAM.UPDATE."+kv.StreamName(b.Name), to.StreamConfig())
		}()
		for range 5000 {
			time.Sleep(time.Millisecond)
			if a.alone(b) {
				return
			}
		}
	}
}

// alone partitions a bucket's leader and a learner, if there is one, from the others, and sends requests to both sides.
func (a *actor) alone(b *bucket) bool {
	lead := a.w.leader(b)
	if lead == nil {
		return false
	}
	s := lead.stream(b)
	if s == nil {
		return false
	}
	st, _ := s.ReplicaStatus()
	if len(st.Conf.GetVoters()) < 3 || len(st.Conf.GetLearners()) == 0 {
		return false
	}
	inside := []int{slices.Index(a.w.hosts, lead)}
	var pupil *host
	for _, m := range s.Assignment().Members() {
		if m.ID != st.Conf.GetLearners()[0] {
			continue
		}
		for i, h := range a.w.hosts {
			if p := h.open(); p != nil && p.cluster.ServerID() == m.Server {
				pupil, inside = h, append(inside, i)
			}
		}
	}
	if pupil == nil {
		return false
	}
	a.w.note("%s leads %s and is alone with %s, which learns", lead.name, b.Name, pupil.name)
	a.part(inside)
	defer a.join(inside)
	key := fmt.Sprintf("k%d", a.random.IntN(keys))
	at := func(h *host) *client {
		return &client{w: a.w, home: h, name: fmt.Sprintf("t%x", a.random.Uint32()), random: rand.New(rand.NewPCG(a.random.Uint64(), 0))}
	}
	for i, h := range a.w.hosts {
		if !slices.Contains(inside, i) {
			writer := at(h)
			go func() {
				for range 40 {
					b.ifPresent(func() { writer.write(b, &op{key: key, expect: -1}) })
					time.Sleep(50 * time.Millisecond)
				}
			}()
		}
	}
	for end := time.Now().Add(4 * time.Second); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		for _, reader := range []*client{at(pupil), at(lead)} {
			go b.ifPresent(func() { _, _ = reader.get(b, key) })
		}
	}
	return true
}
