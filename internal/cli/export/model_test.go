package export

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/test/effort"
)

// document models a file with the mapping db and the list hosts. It maps the number of each member to its value, which is
// an integer or a string of digits, so that a lost type shows. Member 0 of db always exists.
type document struct{ db, hosts map[int]any }

func (d document) dbValue() any {
	members := map[string]any{"allow": []any{}}
	for i, v := range d.db {
		members[fmt.Sprint("k", i)] = v
	}
	return members
}

func (d document) hostsValue() any {
	elements := []any{}
	for _, i := range slices.Sorted(maps.Keys(d.hosts)) {
		elements = append(elements, d.hosts[i])
	}
	return elements
}

func (d document) String() string {
	return encode(map[string]any{"db": d.dbValue(), "hosts": d.hostsValue()})
}

// model applies random operations to a bucket and to the document that its writers intend.
type model struct {
	*fleet
	rng            *rand.Rand
	doc            document
	written        map[string]bool // the text of every version, and of its section db
	past           []moment
	whole, section *host
}

type moment struct {
	revision uint64
	doc      document
}

// Each file that a host gets is a version that someone wrote, or comes with a warning, and every host gets the latest one.
func TestHostsGetOnlyWrittenVersions(t *testing.T) {
	for seed := range effort.Pick(2, 8) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			t.Parallel()
			cfg := jetstream.KeyValueConfig{History: uint8(1 + seed/2%2), Metadata: map[string]string{api.MetadataRetain: "1h"}}
			if seed%2 == 1 {
				cfg.LimitMarkerTTL = time.Second
			}
			m := &model{fleet: newFleet(t, cfg), rng: rand.New(rand.NewPCG(uint64(seed), 70)), written: map[string]bool{}}
			m.importFile()
			m.whole, m.section = m.newHost(nested("app")), m.newHost(nested("app.db"))
			m.settle()
			operations := []func(){m.importFile, m.importSections, m.cancelImport, m.raceImports, m.putValue, m.deleteKey,
				m.deleteKey, m.rollBack, m.rollBackSection, m.loseKeys, m.compact, m.restart, m.restart}
			for range effort.Pick(1, 3) {
				for _, i := range m.rng.Perm(len(operations)) {
					operations[i]()
					m.settle()
				}
			}
			m.whole.start()
			m.section.start()
			m.settle()
			m.verify(m.whole, false) // The retention window leaves these hosts no doubt.
			m.verify(m.section, false)
		})
	}
}

func (m *model) verify(h *host, mayWarn bool) {
	h.halt()
	for i, d := range h.got {
		if excused := mayWarn && d.warned; !m.written[d.text] && !excused {
			m.t.Errorf("nobody wrote file %d of %s: %.300s", i, h.renderer.Filter, d.text)
		}
	}
}

// settle records the moment, and waits until the running hosts have the document.
func (m *model) settle() {
	info, err := m.stream.Info(m.ctx)
	m.check(err)
	m.past = append(m.past, moment{info.State.LastSeq, m.doc})
	for h, text := range map[*host]string{m.whole: m.doc.String(), m.section: encode(m.doc.dbValue())} {
		if h.stop != nil {
			h.awaitText(text)
		}
	}
}

func (m *model) wrote(d document, how string) {
	m.t.Logf("%s: %.100s", how, d)
	m.doc, m.written[d.String()], m.written[encode(d.dbValue())] = d, true, true
}

// large is the length of a list whose import needs several transactions.
const large = 1100

func (m *model) random(hosts int) document {
	values := func(n int) map[int]any {
		members := map[int]any{}
		for i := range n {
			v := m.rng.IntN(n)
			members[i] = []any{v, fmt.Sprint(v)}[m.rng.IntN(2)]
		}
		return members
	}
	return document{values(1 + m.rng.IntN(4)), values(hosts)}
}

func (m *model) anySize() document { return m.random([]int{0, 2, 3, large}[m.rng.IntN(4)]) }

func (m *model) importFile() {
	m.wrote(m.random(m.rng.IntN(5)), "import")
	m.apply(m.plan("app", m.doc.String()))
}

// race applies two plans concurrently. Each may fail only with a conflict.
func (m *model) race(plans ...*kvclient.Import) (applied [2]bool) {
	var imports sync.WaitGroup
	for i, plan := range plans {
		imports.Go(func() {
			var err error
			if len(plan.Changes) > 0 {
				_, err = plan.Apply(m.ctx)
			}
			applied[i] = err == nil
			if err != nil && cli.ExitCode(err) != cli.ExitConflict {
				m.t.Error(err)
			}
		})
	}
	imports.Wait()
	return applied
}

func (m *model) importSections() {
	old, d := m.doc, m.anySize()
	m.wrote(document{d.db, old.hosts}, "db first")
	m.wrote(document{old.db, d.hosts}, "hosts first")
	m.wrote(d, "both sections")
	if applied := m.race(m.plan("app.db", encode(d.dbValue())), m.plan("app.hosts", encode(d.hostsValue()))); !applied[0] || !applied[1] {
		m.t.Fatalf("imports of different sections conflict: %v", applied)
	}
}

func (m *model) raceImports() {
	docs := []document{m.anySize(), m.anySize()}
	plans := []*kvclient.Import{m.plan("app", docs[0].String()), m.plan("app", docs[1].String())}
	for i, applied := range m.race(plans...) {
		if applied && len(plans[i].Changes) > 0 {
			m.wrote(docs[i], "concurrent import")
		}
	}
}

// cancelImport cancels a large import at its first or its second transaction.
func (m *model) cancelImport() {
	m.wrote(m.random(large), "canceled import") // It may complete nevertheless.
	plan := m.plan("app", m.doc.String())
	ctx, cancel := context.WithCancel(m.ctx)
	defer cancel()
	sub, err := m.Conn.Subscribe("$KV.B.app."+[]string{"_shape", "hosts.*"}[m.rng.IntN(2)], func(*nats.Msg) { cancel() })
	m.check(err)
	_, err = plan.Apply(ctx)
	m.t.Log(err)
	m.check(sub.Unsubscribe())
	m.put("barrier", "") // It follows the transaction in flight.
	m.repair()
}

func (m *model) loseKeys() {
	if m.rng.IntN(3) == 0 {
		m.purge("app.db.k0")
		m.past = nil // The purge has erased the key's values.
	} else {
		m.expire("app.db.k0", "app._shape")
	}
	m.t.Log("lost keys")
	m.repair()
}

// repair lets hosts start on a damaged bucket, and then repeats the import or rolls back.
func (m *model) repair() {
	m.whole.halt()
	m.whole.start()
	fresh := m.newHost(nested("app"))
	for _, h := range []*host{m.whole, fresh} {
		h.await("a decision", func(d delivery) bool { return d.held != nil || d.text != "" })
	}
	m.verify(fresh, true)
	if len(m.past) > 0 && m.rng.IntN(2) == 0 {
		m.rollBack()
		return
	}
	renumbered := map[int]any{}
	for i, v := range m.doc.hostsValue().([]any) {
		renumbered[i] = v
	}
	m.wrote(document{m.doc.db, renumbered}, "repeated import")
	m.apply(m.plan("app", m.doc.String()))
}

func (m *model) putValue() {
	db, v := maps.Clone(m.doc.db), m.rng.IntN(100)
	if _, quoted := db[0].(string); quoted {
		db[0] = fmt.Sprint(v)
	} else {
		db[0] = v
	}
	m.wrote(document{db, m.doc.hosts}, "put")
	m.put("app.db.k0", fmt.Sprint(v))
}

func (m *model) deleteKey() {
	d, i := document{maps.Clone(m.doc.db), maps.Clone(m.doc.hosts)}, m.rng.IntN(3)
	key := fmt.Sprint("app.hosts.", i)
	if d.hosts[i] != nil {
		delete(d.hosts, i)
	} else {
		key = fmt.Sprint("app.db.k", i+1)
		delete(d.db, i+1)
	}
	m.wrote(d, "delete")
	m.check(m.store.Delete(m.ctx, key))
}

func (m *model) rollBack() { m.wrote(m.roll("app.>"), "rollback") }

func (m *model) rollBackSection() {
	m.wrote(document{m.roll("app.db.>").db, m.doc.hosts}, "rollback of db")
}

// roll returns keys to a random moment, and returns that moment's document.
func (m *model) roll(filter string) document {
	to := m.past[m.rng.IntN(len(m.past))]
	past := kvclient.Past{Client: m.Client, Bucket: "B", At: new(kvclient.Moment)}
	m.check(past.At.Set(fmt.Sprint(to.revision)))
	plan, err := past.PlanRollback(m.ctx, filter)
	m.check(err)
	_, err = past.Roll(m.ctx, plan)
	m.check(err)
	return to.doc
}

// restart stops a running host, or starts a stopped one, sometimes without its file.
func (m *model) restart() {
	h := []*host{m.whole, m.section}[m.rng.IntN(2)]
	m.t.Log("start or stop of ", h.renderer.Filter)
	if h.stop != nil {
		h.halt()
		return
	}
	if m.rng.IntN(3) == 0 {
		m.check(os.Remove(h.file.Path))
	}
	h.start()
}
