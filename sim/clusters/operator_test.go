package clusters

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"net"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cli/clusterview"
	"github.com/cleatkv/cleat/internal/config"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/monitor"
	"github.com/cleatkv/cleat/sim/simfs"
)

// In some runs an operator performs routine maintenance while the other faults continue. The operator uses only
// documented commands, and waits only for /healthz and "cluster ok-to-stop". Every server may lose its
// disk in turn, so the final judge shows whether those signals protect acknowledged writes.

// companions are the faults that occur together with the operator. None of them destroys a disk or leaves a judged
// bucket with one replica.
var companions = []string{"blackouts", "clocks", "crashes", "links", "moves", "pipelines", "rebirths", "restarts", "slowness", "swarms", "syncs"}

// TestOperator runs each procedure without other faults, so that availability can be checked too.
func TestOperator(t *testing.T) {
	defer func(faults string) { *only = faults }(*only)
	*only = "operator"
	for i, name := range sorted(procedures) {
		if !slices.Contains(chosenProcedures(), name) {
			continue
		}
		script(t, uint64(i+1), []int{3, 5}[i%2], func(t *testing.T, w *world) {
			b := &bucket{Bucket: kv.Bucket{Name: "b", Engine: "file", History: 1, Replicas: 3, MaxValueBytes: -1, MaxBytes: -1}}
			b.history = &history{bucket: b.Name, keep: 1}
			o := &operator{&actor{w: w, name: name, random: w.randomOf(name)}}
			c := &client{w: w, home: w.hosts[0], name: "c", random: o.random}
			w.buckets = []*bucket{b}
			if o.create(b.StreamConfig()) && w.within(healTime, "write", func() error { return c.usable(b) }) && o.awaitHealthy(w.hosts...) {
				procedures[name](o)
				w.within(healTime, "write afterwards", func() error { return c.usable(b) })
				w.within(healTime, "all replicas are there and hold the same", w.equal)
				if _, err := b.history.judge(0); err != nil {
					w.violated(err)
				}
			}
			if w.over() {
				t.Logf("%s:\n%s", name, w.lastSteps())
			}
		})
	}
}

// operated reports whether the run has an operator.
func (w *world) operated() bool {
	if *only != "" {
		return slices.Contains(strings.Fields(*only), "operator")
	}
	return w.seed%5 == 3 && !slices.Contains(failed, w.seed)
}

// withOperator adapts the faults of a run to the presence of an operator.
func (w *world) withOperator(names []string) []string {
	if *only != "" {
		return names
	}
	if !w.operated() {
		return slices.DeleteFunc(names, func(name string) bool { return name == "operator" })
	}
	return append(slices.DeleteFunc(names, func(name string) bool { return !slices.Contains(companions, name) }), "operator")
}

// nameServer resolves the routes of an operated cluster, which name servers instead of addresses. A server moves by
// changing its port, so that link faults, which are defined between hosts, keep applying to it.
type nameServer struct {
	mu        sync.Mutex
	addresses map[string]string // by route; nil in a run without an operator
	former    map[string]bool
	silent    bool // a former address times out instead of refusing connections
}

func routeOf(h *host) string { return h.name + ".cluster:6222" }

func (n *nameServer) register(h *host) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if old, ok := n.addresses[routeOf(h)]; ok {
		n.former[old] = true
	}
	n.addresses[routeOf(h)] = net.JoinHostPort(h.address, strconv.Itoa(h.config.Cluster.Port))
}

type dialFunc = func(ctx context.Context, address string) (net.Conn, error)

func (n *nameServer) resolving(dial dialFunc) dialFunc {
	return func(ctx context.Context, address string) (net.Conn, error) {
		n.mu.Lock()
		if to, ok := n.addresses[address]; ok {
			address = to
		}
		dropped := n.silent && n.former[address]
		n.mu.Unlock()
		if !dropped {
			return dial(ctx, address)
		}
		select {
		case <-ctx.Done():
		case <-time.After(2 * time.Second):
		}
		return nil, &net.OpError{Op: "dial", Err: os.ErrDeadlineExceeded}
	}
}

// configureForOperator gives the servers named routes. The seed decides whether the routes name all
// servers or only two, and whether replace_after is set.
func (w *world) configureForOperator() {
	random := w.randomOf("configuration")
	w.names.addresses, w.names.former, w.names.silent = map[string]string{}, map[string]bool{}, random.IntN(2) == 0
	named, replaceAfter := w.hosts, []time.Duration{-1, 4 * time.Second}[random.IntN(2)]
	if random.IntN(2) == 0 {
		named = w.hosts[:2] // With one seed, an emptied seed that reaches no cluster would bootstrap a new one.
	}
	w.note("routes name %d servers; replace_after is %s", len(named), replaceAfter)
	for _, h := range w.hosts {
		c := h.config
		c.Cluster.Routes, c.Cluster.ReplaceAfter, c.ServerTags = routesTo(named), replaceAfter, append(c.ServerTags, h.name)
		h.room = smallDisk
		w.names.register(h)
	}
}

func routesTo(hosts []*host) (routes []*url.URL) {
	for _, h := range hosts {
		routes = append(routes, &url.URL{Scheme: "nats", Host: routeOf(h)})
	}
	return routes
}

// reconfigure changes the configuration for the next start.
func (h *host) reconfigure(change func(*config.Config)) {
	<-h.turn
	defer h.free()
	next := *h.config
	change(&next)
	h.config = &next
}

// relocate kills the server, if another fault has started it again, and gives it a new address.
func (h *host) relocate() {
	<-h.turn
	defer h.free()
	if l := h.now(); l != nil {
		h.end(l, true)
		h.disk = h.disk.KillClone(h.w.draw())
		h.bury(l)
	}
	next := *h.config
	next.Cluster.Port++
	h.config = &next
	h.w.names.register(h)
	h.w.note("%s moves to port %d", h.name, next.Cluster.Port)
}

type operator struct{ *actor }

var procedures = map[string]func(*operator){
	"restart":     (*operator).restart,
	"replace all": (*operator).replaceAll,
	"remove":      (*operator).removeAndAdd,
	"relocate":    (*operator).relocateSome,
	"outage":      (*operator).outage,
	"full disk":   (*operator).fillDisk,
	"refill disk": (*operator).fillRepeatedly,
	"lose disk":   (*operator).loseSingles,
	"no volume":   (*operator).bootWithoutVolume,
	"wrong name":  (*operator).misname,
	"restore":     (*operator).restoreAcrossRescale,
}

var onlyProcedures = flag.String("procedures", "", "only these procedures of the operator, separated by commas")

func chosenProcedures() []string {
	if *onlyProcedures == "" {
		return sorted(procedures)
	}
	return strings.Split(*onlyProcedures, ",")
}

// operate performs procedures, one at a time, until the faults end.
func (a *actor) operate() {
	o, names := &operator{a}, chosenProcedures()
	for o.awaitHealthy(a.w.hosts...) && time.Now().Before(a.end) {
		name := names[a.random.IntN(len(names))]
		a.w.note("operator: %s", name)
		procedures[name](o)
	}
	for _, h := range a.w.hosts { // The run may end with a recovery from any one server.
		h.reconfigure(func(c *config.Config) { c.Cluster.Routes = routesTo(a.w.hosts) })
	}
}

// alone reports whether nothing else goes wrong in this run.
func (o *operator) alone() bool { return *only == "operator" }

func (o *operator) restart() {
	if h := o.host(); o.awaitOKToStop(h, false) {
		h.shutdown()
		o.bringBack(h)
	}
}

// bringBack starts a server, at a new address half of the time, and waits until it is healthy.
func (o *operator) bringBack(h *host) bool {
	if o.random.IntN(2) == 0 {
		h.relocate()
	}
	o.pause(2 * time.Second)
	h.start()
	return o.awaitHealthy(h)
}

// replaceAll is a rolling replacement with empty disks, gated only on the health of the replaced server.
func (o *operator) replaceAll() {
	for _, i := range o.random.Perm(len(o.w.hosts)) {
		h := o.w.hosts[i]
		o.end1(h)
		h.replaceDisk()
		if !o.bringBack(h) {
			return
		}
	}
}

// removeAndAdd removes a server, which the cluster may refuse, and adds an empty one with its name.
func (o *operator) removeAndAdd() {
	h := o.host()
	if !o.awaitOKToStop(h, true) {
		return
	}
	h.shutdown()
	for tries := 0; tries < 5; tries++ {
		_, err := o.host().call("SERVER.REMOVE", map[string]any{"peer": h.name})
		o.w.note("operator: remove %s: %v", h.name, err)
		if r := (*refusal)(nil); err == nil || errors.As(err, &r) {
			break
		}
	}
	h.replaceDisk()
	o.bringBack(h)
}

// relocateSome moves any number of servers at once, so there may be no leader when they return.
func (o *operator) relocateSome() {
	some := o.random.Perm(len(o.w.hosts))[:1+o.random.IntN(len(o.w.hosts))]
	for _, i := range some {
		o.end1(o.w.hosts[i])
		o.w.hosts[i].relocate()
	}
	for _, i := range some {
		o.pause(time.Second)
		o.w.hosts[i].start()
	}
	o.awaitHealthy(o.w.hosts...)
}

// outage keeps a server down for about as long as replace_after, or much longer.
func (o *operator) outage() {
	if h := o.host(); o.awaitOKToStop(h, false) {
		o.end1(h)
		time.Sleep(3 * time.Second)
		o.pause(10 * time.Second)
		o.bringBack(h)
	}
}

// fillDisk lets another program fill the disk of a bucket's leader. The others must take the writes.
func (o *operator) fillDisk() {
	b := o.w.buckets[0]
	h := o.w.leader(b)
	if h == nil {
		return
	}
	o.w.unlucky.Store(h) // It may log errors, and stop.
	defer o.w.unlucky.Store(nil)
	o.w.note("the disk of %s is full", h.name)
	spare := int64(o.random.IntN(2)) << 16
	// Pebble retries a failed flush without a pause, which would stop the fake clock. So writes fail only if it is unused.
	pebble := slices.ContainsFunc(o.w.buckets, func(b *bucket) bool { return b.Engine == "rocksdb" })
	for range 20 { // The program also takes whatever the server frees.
		h.withDisk(func(disk *simfs.FS) {
			if pebble {
				disk.SetSqueezed(true)
			} else if usage, err := disk.GetDiskUsage("/data"); err == nil {
				disk.SetCapacity(int64(usage.UsedBytes) + spare)
			}
		})
		time.Sleep(100 * time.Millisecond)
	}
	if o.alone() {
		c := &client{w: o.w, home: o.host(), name: fmt.Sprint("full", time.Since(o.w.begun).Milliseconds()), random: o.random}
		o.w.within(10*time.Second, "write while the disk of "+h.name+" is full", func() error { return c.usable(b) })
	}
	o.pause(5 * time.Second)
	o.w.note("the disk of %s has space again", h.name)
	h.withDisk(func(disk *simfs.FS) { disk.SetSqueezed(false); disk.SetCapacity(h.room) })
	time.Sleep(2 * time.Second)
	o.awaitHealthy(h)
}

func (h *host) withDisk(f func(*simfs.FS)) {
	<-h.turn
	defer h.free()
	f(h.disk)
}

// singlePrefix begins the names of the operator's one-replica buckets.
const singlePrefix = "single"

// loseSingles puts more one-replica buckets on a failing disk than can be healed at a time, and then replaces the disk.
// The buckets must never look empty, and must not keep the server from becoming healthy.
func (o *operator) loseSingles() {
	h := o.host()
	var singles []*bucket
	for range 9 {
		b := &bucket{Bucket: kv.Bucket{
			Name: fmt.Sprintf("%s%x", singlePrefix, o.random.Uint32()), Engine: "file", History: 1, Replicas: 1, MaxValueBytes: -1, MaxBytes: -1,
		}}
		b.history = &history{bucket: b.Name, keep: 1}
		c := &client{w: o.w, home: o.host(), name: b.Name, random: o.random}
		if !o.create(pinned(b, h)) || !o.w.within(longest, "write to "+b.Name, func() error { return c.usable(b) }) {
			return
		}
		singles = append(singles, b)
	}
	if report, err := o.okToStop(h, true); err == nil && report.OK {
		o.w.violated(fmt.Errorf("ok-to-stop %s --for-good ignores its one-replica buckets", h.name))
	}

	o.w.unlucky.Store(h)
	defer o.w.unlucky.Store(nil)
	h.shutdown()
	for range 1 + o.random.IntN(3) {
		o.damageFile(h)
	}
	h.start()
	o.pause(3 * time.Second)
	o.neverEmpty(singles)
	h.replaceDisk()
	if !o.bringBack(h) {
		return
	}
	o.neverEmpty(singles)
	if _, err := o.host().call("STREAM.CREATE."+kv.StreamName(singles[0].Name), pinned(singles[0], h)); err == nil {
		o.w.violated(fmt.Errorf("the lost bucket %s is reported as created", singles[0].Name))
	}
	for _, b := range singles {
		o.deleteBucket(b)
	}
}

func (o *operator) deleteBucket(b *bucket) {
	o.w.within(longest, "delete "+b.Name, func() error {
		_, err := o.host().call("STREAM.DELETE."+kv.StreamName(b.Name), nil)
		if r := (*refusal)(nil); errors.As(err, &r) && int(r.what.ErrCode) == notFound {
			return nil // An earlier try has succeeded.
		}
		return err
	})
}

func pinned(b *bucket, h *host) api.StreamConfig {
	cfg := b.StreamConfig()
	cfg.Placement = &api.Placement{Tags: []string{h.name}}
	return cfg
}

// neverEmpty fails the run if a bucket that was written to answers without its key, or is listed without it.
func (o *operator) neverEmpty(singles []*bucket) {
	var gets sync.WaitGroup
	for _, b := range singles {
		c := &client{w: o.w, home: o.host(), name: b.Name, random: o.random}
		gets.Go(func() {
			if e, err := c.get(b, "last"); err == nil && e.rev == 0 {
				o.w.violated(fmt.Errorf("%s answers that an acknowledged key does not exist", b.Name))
			}
		})
	}
	gets.Wait()
	var list api.StreamListResponse
	if m, err := o.host().call("STREAM.LIST", nil); err != nil || json.Unmarshal(m.data, &list) != nil {
		return
	}
	for _, s := range list.Streams {
		if s.State.Msgs == 0 && slices.ContainsFunc(singles, func(b *bucket) bool { return kv.StreamName(b.Name) == s.Config.Name }) {
			o.w.violated(fmt.Errorf("%s is listed as empty", s.Config.Name))
		}
	}
}

func (o *operator) create(cfg api.StreamConfig) bool {
	return o.w.within(longest, "create "+cfg.Name, func() error {
		_, err := o.host().call("STREAM.CREATE."+cfg.Name, cfg)
		return err
	})
}

// ask sends a request of the system account through one server, as the cluster commands do.
func (h *host) ask(subject, body string, expect int) ([][]byte, error) {
	l, p := h.now(), h.open()
	if l == nil || p == nil {
		return nil, fmt.Errorf("%s is down", h.name)
	}
	replies := make(chan []byte, len(h.w.hosts))
	inbox, stop := l.listen(func(m *broker.Msg) {
		select {
		case replies <- bytes.Clone(m.Data):
		default:
		}
	})
	defer stop()
	p.system.Publish(nil, subject, inbox, nil, []byte(body))
	var all [][]byte
	for wait := time.Second; expect == 0 || len(all) < expect; wait = 300 * time.Millisecond {
		select {
		case reply := <-replies:
			all = append(all, reply)
		case <-time.After(wait):
			if len(all) == 0 {
				return nil, errUnknown
			}
			return all, nil
		}
	}
	return all, nil
}

// healthz returns the result of the server's /healthz.
func (h *host) healthz() error {
	replies, err := h.ask("$SYS.REQ.SERVER.PING.HEALTHZ", fmt.Sprintf(`{"server_name":%q}`, h.name), 1)
	if err != nil {
		return err
	}
	var reply struct{ Data monitor.Healthz }
	if err := json.Unmarshal(replies[0], &reply); err != nil || reply.Data.Status != "ok" {
		return errors.Join(err, errors.New(reply.Data.Error))
	}
	return nil
}

func (o *operator) awaitHealthy(hosts ...*host) bool {
	for _, h := range hosts {
		if !o.w.within(longest, h.name+" is healthy", h.healthz) {
			return false
		}
		o.w.note("operator: %s is healthy", h.name)
	}
	return !o.w.over()
}

func (o *operator) okToStop(h *host, forGood bool) (*clusterview.StopReport, error) {
	v, err := clusterview.SystemView(o.host().ask)
	if err != nil {
		return nil, err
	}
	return v.OKToStop(h.name, forGood)
}

func (o *operator) awaitOKToStop(h *host, forGood bool) bool {
	return o.w.within(longest, "ok-to-stop "+h.name, func() error {
		report, err := o.okToStop(h, forGood)
		if err == nil && !report.OK {
			err = fmt.Errorf("%v %v", report.Blockers, report.Offline)
		}
		return err
	})
}
