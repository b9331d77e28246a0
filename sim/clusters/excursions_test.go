package clusters

import "time"

// excursion sets one server's wall clock far ahead for a while. The others outvote it, so TTLs are judged as if all
// clocks were right. It is always the same server, and only while that has peers to compare with.
func (a *actor) excursion() {
	h := a.w.hosts[a.w.seed%uint64(len(a.w.hosts))]
	l, p := h.now(), h.open()
	if p == nil || len(p.cluster.PeerIDs()) == 0 {
		return
	}
	by := []time.Duration{time.Minute, time.Hour, 365 * 24 * time.Hour}[a.random.IntN(3)]
	a.w.note("the clock of %s is %s ahead", h.name, by)
	h.clock.setUntilRestart(by)
	for end := time.Now().Add(time.Duration(a.random.Int64N(int64(8 * time.Second)))); h.now() == l && time.Now().Before(end); {
		time.Sleep(50 * time.Millisecond)
	}
	h.clock.setUntilRestart(0)
}
