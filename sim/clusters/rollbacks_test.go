package clusters

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/cleatkv/cleat/sim/simfs"
)

// rollBack restores the unlucky server from a snapshot of its disk. In between, a majority that needs this server
// acknowledges writes. The server then returns among those that have missed them, and must not elect one of them.
func (a *actor) rollBack() {
	h := a.w.unlucky.Load()
	snapshot, server := a.witnessedSnapshot(h)
	if snapshot == nil {
		return
	}
	var others []int
	for _, i := range a.random.Perm(len(a.w.hosts)) {
		if a.w.hosts[i] != h {
			others = append(others, i)
		}
	}
	away, rest := others[:len(others)/2], others[len(others)/2:]
	a.part(away)
	time.Sleep(3 * time.Second) // Until somebody leads.
	a.pause(3 * time.Second)
	h.kill()
	a.join(away)
	if a.random.IntN(3) == 0 { // The ordinary case: all others are there.
		rest = nil
	}
	a.part(rest)
	h.restore(snapshot, server)
	h.start()
	time.Sleep(3 * time.Second)
	a.pause(8 * time.Second)
	a.join(rest)
	a.pause(10 * time.Second)
}

// A restored server recovers without a service manager: it restarts within its process.
func TestRestoredServerRestartsItself(t *testing.T) {
	script(t, 1, 3, func(t *testing.T, w *world) {
		h, a := w.hosts[0], &actor{w: w, random: w.randomOf("restore")}
		w.unlucky.Store(h)
		time.Sleep(2 * time.Second)
		member := h.open().cluster.Meta().Server(h.open().cluster.ServerID()).Member
		snapshot, server := a.witnessedSnapshot(h)
		if snapshot == nil {
			t.Fatal("the peers do not remember the server's progress")
		}
		h.restore(snapshot, server)
		time.Sleep(10 * time.Second) // The others elect a leader. Without one, the server would keep its seat (ADR 20).
		h.restarts = true
		h.start()
		process := h.now()
		w.within(healTime, "it takes a new seat", func() error {
			p := h.open()
			if p == nil || w.hosts[1].open().cluster.Meta().Server(server).Member == member {
				return errors.New("not yet")
			}
			errs := []error{p.cluster.MetaHealthy(), p.cluster.Opening()}
			for _, s := range p.cluster.Streams() {
				if s.Loss() == nil {
					errs = append(errs, s.Healthy())
				}
			}
			return errors.Join(errs...)
		})
		if h.now() != process {
			t.Error("the process has ended")
		}
	})
}

// witnessedSnapshot copies the disk of a running host, and waits until every other server durably remembers a later run
// of it. Without such a witness, a rollback is indistinguishable from a restart. It returns nil if there is none.
func (a *actor) witnessedSnapshot(h *host) (snapshot *simfs.FS, server uint64) {
	var line struct {
		Server, Settled uint64
		Runs            []json.RawMessage
	}
	if snapshot = h.copyDisk(); !readJSON(snapshot, "/data/timeline", &line) {
		return nil, 0
	}
	a.w.note("%s: a snapshot of the disk is taken", h.name)
	a.end1(h)
	h.start()
	unaware := func(other *host) bool {
		var seen map[uint64]struct{ Run uint64 }
		return other != h && !(readJSON(other.copyDisk().CrashClone(simfs.Nothing, 1), "/data/copies/peers", &seen) &&
			seen[line.Server].Run > line.Settled+uint64(len(line.Runs)))
	}
	for range 10 {
		time.Sleep(time.Second)
		if !slices.ContainsFunc(a.w.hosts, unaware) {
			return snapshot, line.Server
		}
	}
	return nil, 0
}

// readJSON decodes the first value in a file.
func readJSON(disk *simfs.FS, name string, v any) bool {
	f, err := disk.Open(name)
	if err != nil {
		return false
	}
	defer f.Close()
	return json.NewDecoder(f).Decode(v) == nil
}

func (h *host) copyDisk() *simfs.FS {
	<-h.turn
	defer h.free()
	return h.disk.KillClone(1)
}

// restore puts a snapshot in place of the disk, unless the host has become another server since.
func (h *host) restore(snapshot *simfs.FS, server uint64) {
	<-h.turn
	defer h.free()
	var line struct{ Server uint64 }
	if !readJSON(h.disk.KillClone(1), "/data/timeline", &line) || line.Server != server {
		return
	}
	h.w.note("%s is restored from the snapshot", h.name)
	l := h.now()
	h.end(l, true)
	h.disk = snapshot
	h.bury(l)
}

// clone runs a copy of the unlucky server's disk beside it.
func (a *actor) clone() {
	h := a.w.unlucky.Load()
	if snapshot, _ := a.witnessedSnapshot(h); snapshot != nil {
		a.intrude(h, "10.0.1.1", snapshot)
	}
}

// namesake runs an empty server with the name of the unlucky one beside it.
func (a *actor) namesake() {
	a.intrude(a.w.unlucky.Load(), "10.0.1.2", simfs.New(a.w.draw(), simfs.Strict))
}

// intrude runs a second server with the name of a host for a while. It may take the host's place only if the host has
// lost a connection meanwhile, or an operator has removed it.
func (a *actor) intrude(h *host, address string, disk *simfs.FS) {
	w, own := a.w, h.open()
	if own == nil {
		return
	}
	server := own.cluster.ServerID()
	removed := func(other *host) bool {
		p := other.open()
		if p == nil || p.cluster.Meta() == nil {
			return false
		}
		s := p.cluster.Meta().Server(server)
		return s != nil && s.Removed
	}
	connected := func() bool {
		return h.open() == own && !slices.ContainsFunc(w.hosts, removed) && !slices.ContainsFunc(w.hosts, func(other *host) bool {
			p := other.open()
			return other != h && (p == nil || !p.cluster.Reachable(server) || !own.cluster.Reachable(p.cluster.ServerID()))
		})
	}
	displaced := func() bool {
		return slices.ContainsFunc(w.hosts, func(other *host) bool {
			p := other.open()
			if p == nil || p.cluster.Meta() == nil {
				return false
			}
			for _, s := range p.cluster.Meta().Servers() {
				if s.Route == address+":6222" {
					return true
				}
			}
			return false
		})
	}
	cfg := *h.config
	cfg.Host, cfg.Cluster.Host = address, address
	second := &host{w: w, name: h.name + "'", address: address, flags: h.flags, config: &cfg, intruder: true, disk: disk, turn: make(chan struct{}, 1)}
	second.free()
	protected := connected() && !displaced()
	w.note("a second server runs as %s at %s", h.name, address)
	second.start()
	for range 20 + a.random.IntN(250) {
		time.Sleep(50 * time.Millisecond)
		if protected && displaced() {
			w.violated(fmt.Errorf("%s was displaced while it was connected to all servers", h.name))
		}
		if protected = protected && connected(); !protected {
			w.forget(h) // What it has in memory may be out of the cluster now.
		}
	}
	w.note("the second %s is deleted", h.name)
	second.kill()
	second.ends.Wait()
	if !protected { // The operator rebuilds a server that has lost its place.
		time.Sleep(5 * time.Second)
		h.replaceDisk()
		h.start()
	}
}
