package bootstrap

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/internal/cluster/meta"
)

// world is servers with their disks, configurations and connections, in which one seed decides what happens when.
type world struct {
	rng     *rand.Rand
	servers []*server
	ids     uint64
	now     int
	mail    map[[2]int][]Message // on the way, in order, by from and to
	calm    bool                 // nothing fails any more
	trace   []string
	wipes   int // disks that may be lost
	wiped   int

	// name has the addresses of a host name that is in the routes of all servers, if there is one.
	name []record
	side []int // if set, servers can connect only to those with the same value
}

// record is one address of a host name.
type record struct {
	ip     netip.Addr
	server int // -1: nobody listens there
}

// server is one place in the configuration, whoever stands there now.
type server struct {
	index  int
	routes []int // indices of servers; -1 is an address where nobody is

	// The disk.
	id      uint64
	held    *Genesis
	cluster uint64 // 0: none
	founder []meta.Server

	up      bool
	machine *Machine // nil for a member
	met     map[int]meeting
	dialled map[int]bool // besides the routes
	looped  bool         // it has reached itself at its address in the name
	noLoop  bool         // it cannot, as behind some NATs
}

// meeting is what a server knows of the last greeting with another one.
type meeting struct {
	id, cluster uint64
	linked      int // since when it can be sent to; 0: not
}

func newWorld(seed uint64, routes [][]int) *world {
	w := &world{rng: rand.New(rand.NewPCG(seed, 1)), mail: make(map[[2]int][]Message)}
	for i, r := range routes {
		w.servers = append(w.servers, &server{index: i, routes: r, id: w.draw()})
	}
	return w
}

// draw gives ids in no order.
func (w *world) draw() uint64 {
	w.ids++
	return w.rng.Uint64()>>16<<8 | w.ids
}

func (w *world) logf(format string, args ...any) {
	w.trace = append(w.trace, fmt.Sprintf("%5d ", w.now)+fmt.Sprintf(format, args...))
}

func (w *world) describe(s *server) meta.Server {
	return meta.Server{ID: s.id, Name: fmt.Sprint("s", s.index), Route: fmt.Sprint(s.index)}
}

// start starts a server on what its disk has.
func (w *world) start(s *server) {
	s.up, s.machine, s.met, s.dialled = true, nil, make(map[int]meeting), make(map[int]bool)
	s.looped = false
	if s.cluster == 0 {
		s.machine = New(w.describe(s), s.held, w.draw)
	}
}

func (w *world) stop(s *server) {
	s.up, s.machine = false, nil
	for _, other := range w.servers {
		w.part(s, other)
		w.part(other, s)
	}
}

// part ends the connection from one server to another, with what is on the way.
func (w *world) part(from, to *server) {
	delete(w.mail, [2]int{from.index, to.index})
	if m, ok := from.met[to.index]; ok {
		m.linked = 0
		from.met[to.index] = m
	}
}

// wipe takes a disk away. Whoever starts there next is another server.
func (w *world) wipe(s *server) {
	w.stop(s)
	w.wiped++
	w.logf("s%d loses its disk", s.index)
	s.id, s.held, s.cluster, s.founder = w.draw(), nil, 0, nil
}

// connect lets a server that is up call another one that it knows an address of. Both then know of each other, and the
// first can send.
func (w *world) connect(from, to *server) {
	if w.side != nil && w.side[from.index] != w.side[to.index] {
		return
	}
	from.looped = from.looped || from == to && !from.noLoop
	_, called := from.met[to.index]
	named := slices.ContainsFunc(w.name, func(r record) bool { return r.server == to.index })
	calls := named || slices.Contains(from.routes, to.index) || from.dialled[to.index] || from.cluster != 0 && called
	if from == to || !from.up || !to.up || !calls || from.met[to.index].linked != 0 && from.met[to.index].id == to.id {
		return
	}
	from.met[to.index] = meeting{id: to.id, cluster: to.cluster, linked: w.now}
	back := to.met[from.index]
	if back.id != from.id {
		back = meeting{id: from.id}
	}
	back.cluster = from.cluster
	to.met[from.index] = back
}

// facts are what the cluster's loop would see.
func (w *world) facts(s *server) Facts {
	var f Facts
	all := func(uint64) bool { return true }
	for _, r := range s.routes {
		f.Routes.Add(s.id, Route{Name: fmt.Sprint(r), Addresses: []Address{{Server: s.answerOf(r, true)}}}, all)
	}
	if w.name != nil {
		route := Route{Name: "name"}
		for _, i := range w.rng.Perm(len(w.name)) {
			r := w.name[i]
			route.Addresses = append(route.Addresses, Address{IP: r.ip, Server: s.answerOf(r.server, s.looped), Local: r.server == s.index})
		}
		f.Routes.Add(s.id, route, all)
	}
	for i := range w.servers {
		if m, ok := s.met[i]; ok {
			about := w.describe(w.servers[i])
			about.ID = m.id
			f.Peers = append(f.Peers, Peer{Server: about, Cluster: m.cluster, Up: m.linked != 0})
		}
	}
	return f
}

// answerOf returns the id that answers s at the address of a server, or 0.
func (s *server) answerOf(index int, looped bool) uint64 {
	switch {
	case index == s.index && looped:
		return s.id
	case index >= 0 && s.met[index].linked != 0:
		return s.met[index].id
	}
	return 0
}

// step is one round of a server's loop.
func (w *world) step(s *server) {
	if s.up && s.machine != nil {
		w.apply(s, s.machine.Step(w.describe(s), w.facts(s)))
	}
}

// apply does what a machine wants, and may crash between any two parts of it.
func (w *world) apply(s *server, e Effects) {
	crash := func() bool {
		if w.calm || w.rng.IntN(60) != 0 {
			return false
		}
		if w.wiped < w.wipes && s.held != nil && w.rng.IntN(2) == 0 {
			w.wipe(s)
			return true
		}
		w.logf("s%d crashes", s.index)
		w.stop(s)
		return true
	}
	if e.Write {
		if crash() {
			return
		}
		s.held = s.machine.Held()
		w.logf("s%d holds %s", s.index, w.show(s.held))
		if crash() {
			return
		}
	}
	for _, m := range e.Send {
		for i, other := range w.servers {
			if s.met[i].linked != 0 && s.met[i].id == m.To && other.id == m.To {
				w.mail[[2]int{s.index, i}] = append(w.mail[[2]int{s.index, i}], m.Message)
			}
		}
		if crash() {
			return
		}
	}
	for _, address := range e.Dial {
		var i int
		fmt.Sscan(address, &i)
		s.dialled[i] = true
	}
	if e.Join != 0 {
		w.join(s, e.Join)
	}
	if e.Founded != nil && !crash() {
		s.cluster, s.founder, s.machine = e.Founded.Cluster, e.Founded.Servers, nil
		w.logf("s%d is a founder of %s", s.index, w.show(e.Founded))
	}
}

func (w *world) show(g *Genesis) string {
	if g == nil {
		return "nothing"
	}
	var names []string
	for _, s := range g.Servers {
		names = append(names, fmt.Sprintf("%s(%x)", s.Name, s.ID&0xff))
	}
	return fmt.Sprintf("%x of %s", g.Cluster&0xff, strings.Join(names, " "))
}

// join admits a server if a majority of the founders is there, which stands for the meta group.
func (w *world) join(s *server, member uint64) {
	i := slices.IndexFunc(w.servers, func(o *server) bool { return o.up && o.id == member && o.cluster != 0 })
	if i < 0 || !w.calm && w.rng.IntN(4) != 0 || !w.quorum(w.servers[i].cluster) {
		return
	}
	s.cluster, s.machine = w.servers[i].cluster, nil
	w.logf("s%d joins %x", s.index, s.cluster&0xff)
}

// quorum reports whether a majority of a cluster's founders are members of it and up.
func (w *world) quorum(cluster uint64) bool {
	var founders []meta.Server
	there := 0
	for _, s := range w.servers {
		if s.cluster == cluster && s.founder != nil {
			founders = s.founder
			if s.up {
				there++
			}
		}
	}
	return there > len(founders)/2
}

// deliver hands over the oldest message from one server to another.
func (w *world) deliver(from, to *server) {
	way := [2]int{from.index, to.index}
	waiting := w.mail[way]
	if len(waiting) == 0 || !to.up {
		return
	}
	m := waiting[0]
	w.mail[way] = waiting[1:]
	if to.machine != nil {
		w.apply(to, to.machine.Receive(from.id, &m))
		return
	}
	if a := Answer(to.cluster, &m); a != nil && to.met[from.index].linked != 0 {
		w.mail[[2]int{to.index, from.index}] = append(w.mail[[2]int{to.index, from.index}], *a)
	}
}

// any is some server.
func (w *world) any() *server { return w.servers[w.rng.IntN(len(w.servers))] }

// storm lets things happen in any order.
func (w *world) storm(events int) {
	for range events {
		w.now++
		a, b := w.any(), w.any()
		switch k := w.rng.IntN(200); {
		case k < 2 && a.up:
			w.logf("s%d is killed", a.index)
			w.stop(a)
		case k < 10 && !a.up:
			w.start(a)
			w.logf("s%d(%x) starts", a.index, a.id&0xff)
		case k < 12:
			w.part(a, b)
		case k == 12 && w.wiped < w.wipes && w.rng.IntN(8) == 0:
			w.wipe(a)
		case k < 60:
			w.step(a)
		case k < 100:
			w.connect(a, b)
		default:
			w.deliver(a, b)
		}
	}
}

// settle lets everybody be up and work, and reports whether all have become members.
func (w *world) settle() bool { return w.settleFor(20 * loneSteps) }

func (w *world) settleFor(steps int) bool {
	w.calm = true
	for range steps {
		w.now++
		done := true
		for _, a := range w.servers {
			if !a.up {
				w.start(a)
			}
			w.step(a)
			for _, b := range w.servers {
				w.connect(a, b)
				for range 8 {
					w.deliver(a, b)
				}
			}
			done = done && a.cluster != 0
		}
		if done {
			return true
		}
	}
	return false
}

// clusters lists those that somebody is a member of.
func (w *world) clusters() []uint64 {
	var all []uint64
	for _, s := range w.servers {
		if s.cluster != 0 {
			all = append(all, s.cluster)
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}

func (w *world) fail(t *testing.T, format string, args ...any) {
	t.Helper()
	var text strings.Builder
	for _, s := range w.servers {
		fmt.Fprintf(&text, "s%d(%x) routes %v, cluster %x", s.index, s.id&0xff, s.routes, s.cluster&0xff)
		if s.machine != nil {
			fmt.Fprintf(&text, ", holds %s; %s", w.show(s.held), s.machine.Step(w.describe(s), w.facts(s)).Waiting)
		}
		text.WriteByte('\n')
	}
	t.Fatalf(format+"\n%s\n%s", append(args, text.String(), strings.Join(w.trace[max(0, len(w.trace)-80):], "\n"))...)
}
