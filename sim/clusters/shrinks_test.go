package clusters

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/jetstream"
	"github.com/cleatkv/cleat/internal/kv"
)

// zones are those of a cluster of seven servers. There are five, so that a bucket can have five replicas.
var zones = []string{"az:a", "az:b", "az:c", "az:d", "az:e", "az:a", "az:b"}

func (w *world) assignZones() {
	if len(w.hosts) != len(zones) {
		return
	}
	for i, h := range w.hosts {
		h.config.ServerTags = append(h.config.ServerTags, zones[i])
		h.config.JetStream.UniqueTag = "az:"
	}
}

func TestShrinks(t *testing.T) {
	defer func(faults string, n int) { *only, *servers = faults, n }(*only, *servers)
	*only, *servers = "shrinks moves", len(zones)
	simulate(t, 101)
}

// shrink is an operator who removes two servers at once, without force, and destroys the disk of each as soon as its
// removal is answered. Only the cluster's guard keeps that from losing data. Empty servers take their places later.
func (a *actor) shrink() {
	if len(a.w.hosts) < 5 || a.w.unlucky.Load() != nil {
		return // A disk that fails after the guard has counted it is one failure too many.
	}
	x, y := a.two()
	var all sync.WaitGroup
	for _, h := range []*host{x, y} {
		via, away := a.random.Perm(len(a.w.hosts)), time.Duration(a.random.IntN(8000))*time.Millisecond
		all.Go(func() {
			if a.w.remove(h, via) {
				h.replaceDisk()
				time.Sleep(away)
				h.start()
			}
		})
	}
	all.Wait()
}

// remove asks the servers in turn to remove one, until the outcome is definite, and reports whether it was removed.
func (w *world) remove(h *host, via []int) (removed bool) {
	p := h.open()
	if p == nil || p.cluster.Meta() == nil || p.cluster.Meta().Server(p.cluster.ServerID()) == nil {
		return false // It is not a member yet.
	}
	request, tries := map[string]any{"peer_id": jetstream.PeerID(p.cluster.ServerID())}, 0
	w.within(longest, "remove "+h.name, func() error {
		other := w.hosts[via[tries%len(via)]]
		tries++
		_, err := other.call("SERVER.REMOVE", request)
		w.note("%s removes %s: %v", other.name, h.name, err)
		var r *refusal
		switch refused := errors.As(err, &r); {
		case err == nil, refused && r.what.ErrCode == api.ErrServerNotMember.ErrCode: // An earlier try has succeeded.
			removed = true
			return nil
		case refused && r.what.ErrCode == api.ErrPeerRemap.ErrCode:
			return nil
		case errors.Is(err, errUnknown):
			time.Sleep(15 * time.Second) // Wait until the request can no longer take effect.
		}
		return err
	})
	return removed
}

// checkZones checks that no bucket is to have two replicas in one zone. Concurrent changes of a replica count or of
// placement tags may cause that, until an operator balances the replicas, so runs with those faults are not checked.
func (w *world) checkZones(faults []string) {
	replans := func(name string) bool {
		return slices.Contains([]string{"scaling", "places", "strandings", "learners"}, name)
	}
	if len(w.hosts) != len(zones) || slices.ContainsFunc(faults, replans) {
		return
	}
	for _, h := range w.hosts {
		p := h.open()
		if p == nil || p.cluster.Meta() == nil {
			continue
		}
		for _, b := range w.buckets {
			m := p.cluster.Meta()
			if s := m.Stream(meta.Key{Account: "$G", Name: kv.StreamName(b.Name)}); s != nil && sharesZone(m, s) {
				w.violated(fmt.Errorf("%s has two replicas in one zone: %s", b.Name, w.membership(b)))
			}
		}
	}
}

func sharesZone(m *meta.Machine, s *meta.Stream) bool {
	var taken []string
	for _, id := range s.Target() {
		server := m.Server(s.ServerOf(id))
		if server == nil || server.Removed {
			continue
		}
		zone := server.Tags[len(server.Tags)-1]
		if slices.Contains(taken, zone) {
			return true
		}
		taken = append(taken, zone)
	}
	return false
}
