package clusters

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/sim/simfs"
	"github.com/cleatkv/cleat/test/residue"
)

// All clients purge keys, so the servers sweep, and the judge notices if that loses a write. In some runs, secrets are also
// stored and purged, and must have left every disk once the faults have ended.

func init() {
	actors["secrets"] = (*actor).secrets
	actors["retirements"] = (*actor).interruptRetirement
	companions = append(companions, "secrets")
}

// sweepSpeedupOf returns how much faster than in production the servers of a run sweep. At the normal speed, the first sweep
// starts as the faults end. At the highest, a sweep also gives up on absent followers during them.
func sweepSpeedupOf(seed uint64) int {
	switch {
	case slices.Contains(strings.Fields(*only), "secrets"):
		return 100
	case *only != "" || slices.Contains(failed, seed):
		return 1
	}
	return []int{1, 20, 100}[seed%3]
}

// secrets stores and purges secrets until the faults end.
func (a *actor) secrets() {
	w := a.w
	if w.sweepSpeedup == 1 {
		return
	}
	b := &bucket{Bucket: kv.Bucket{Name: "secrets", Engine: []string{"file", "rocksdb"}[a.random.IntN(2)], History: 2, Replicas: 3}}
	b.MaxValueBytes, b.MaxBytes, b.Metadata = -1, -1, w.retention(b.Engine)
	if !w.within(longest, "create "+b.Name, func() error {
		_, err := a.host().call("STREAM.CREATE."+kv.StreamName(b.Name), b.StreamConfig())
		return err
	}) {
		return
	}
	write := func(key, header, value string) bool {
		m, err := a.host().request(kv.Subject(b.Name, key), header, []byte(value))
		if err == nil {
			_, err = m.result()
		}
		return err == nil
	}
	var purged []string
	for n := 0; time.Now().Before(a.end) && !w.over(); n++ {
		key, secret := fmt.Sprint("k", n), fmt.Sprintf("secret-%016x", a.random.Uint64())
		stored := write(key, "", secret)
		a.pause(2 * time.Second)
		if stored && write(key, "", "other") && write(key, "KV-Operation: PURGE\r\nNats-Rollup: sub", "") {
			purged = append(purged, secret)
		}
	}
	w.note("purged %d secrets", len(purged))
	w.watching.Go(func() {
		for !w.done.Load() {
			time.Sleep(time.Second)
		}
		for _, h := range w.hosts {
			w.within(2*healTime, "the secrets leave the disk of "+h.name, func() error { return h.swept(purged) })
		}
	})
}

// interruptRetirement cuts a server's power just after it has deleted a log segment, when all that the segment held must be
// durable elsewhere. The log's fsyncs are slow meanwhile, so that a deletion which does not wait for them comes first.
func (a *actor) interruptRetirement() {
	if a.w.sweepSpeedup == 1 {
		return
	}
	var deleted atomic.Bool
	sinceDeletion := func(op simfs.Op) bool {
		if strings.HasPrefix(op.Kind, "sync") && strings.Contains(op.Path, "/wal/") {
			time.Sleep(10 * time.Millisecond)
		}
		return deleted.Load() || op.Kind == "remove" && strings.HasSuffix(op.Path, ".wal") && deleted.Swap(true)
	}
	h := a.host()
	h.restartIfEnded(h.endWhen(sinceDeletion, 1+a.random.IntN(2), simfs.Subset), 5*time.Second)
}

// swept returns an error unless the server has finished its sweeps. A secret that is on its disk then breaks a rule.
func (h *host) swept(secrets []string) error {
	p := h.open()
	if p == nil {
		return nil // The promise is about running servers.
	}
	if st := p.cluster.SweepStatus(); st.Pending > 0 {
		return fmt.Errorf("a sweep is pending for %s: %s", st.Pending, st.Warning)
	}
	<-h.turn
	defer h.free()
	for _, name := range h.disk.Files() { // A broken sector stays in a file that the server never reads, such as its reserve.
		if err := h.disk.MendSectors(name); err != nil {
			return err
		}
	}
	found, err := residue.Find(h.disk, "/data", secrets...)
	found = slices.DeleteFunc(found, func(line string) bool { return strings.Contains(line, "/identity-lost-") })
	if err == nil && len(found) > 0 {
		h.w.violated(fmt.Errorf("%s has finished its sweeps, but has %q", h.name, found))
	}
	return err
}
