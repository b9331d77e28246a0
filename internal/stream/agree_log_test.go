package stream

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/kv"
)

// streamRole says how a generated stream gets its messages.
type streamRole uint8

const (
	roleBucket streamRole = 1 << iota
	roleMirror
	roleSource
	roleRestoring
	rolePlain // not a bucket

	roleLeasable = roleBucket | roleSource
	roleWritable = roleLeasable | rolePlain
	roleKV       = roleLeasable | roleMirror | roleRestoring
	roleAny      = roleKV | rolePlain
)

// generatedEntries is the length of a generated log.
const generatedEntries = 120

// loggedEntry is a log entry, with the checksum of its results and of the state after it.
type loggedEntry struct {
	Stamp    int64    `json:"stamp"`
	Commands [][]byte `json:"commands"`
	Digest   string   `json:"digest"`
}

// logGenerator acts as the leaders of one stream. The cluster format rises during some logs, and halfway through, a mirror
// is promoted and a restore ends.
type logGenerator struct {
	*rand.Rand
	s       *Stream // has applied all earlier entries
	role    streamRole
	format  int
	config  api.StreamConfig
	edits   uint64
	entries int
	now     int64

	// The last revision, and a source's position, if the entry's earlier copies are accepted.
	last, position uint64
}

func newLogGenerator(seed uint64, s *Stream) *logGenerator {
	g := &logGenerator{Rand: rand.New(rand.NewPCG(seed, 109)), s: s, now: int64(time.Hour), format: newestKindFormat()}
	g.role = []streamRole{roleBucket, roleMirror, roleSource, roleRestoring, rolePlain, roleBucket, roleBucket}[seed%7]
	if seed%3 == 2 {
		g.format = 7 + g.IntN(g.format-7)
	}
	return g
}

func newestKindFormat() (format int) {
	for _, row := range &kinds {
		format = max(format, row.format)
	}
	return format
}

func oneOf[T any](g *logGenerator, choices ...T) T { return choices[g.IntN(len(choices))] }

func (g *logGenerator) oneIn(n int) bool { return g.IntN(n) == 0 }

func (g *logGenerator) allows(k Kind) bool { return k.Format() <= g.format }

func (g *logGenerator) next() (e loggedEntry) {
	g.entries++
	g.now += g.Int64N(int64(200 * time.Millisecond))
	removing := g.oneIn(5) // Many keys become due, and one entry removes them in several ways.
	if removing {
		g.now += int64(oneOf(g, 2*time.Second, 3*time.Second, 3*time.Second, time.Hour))
	}
	if g.oneIn(12) {
		g.format = min(g.format+1, newestKindFormat())
	}
	g.last = g.s.engine.State().LastSeq
	_, g.position = sourcePosition(g.s.engine, generatedOrigin.Key())
	switch {
	case g.entries == 1:
		e.Commands = [][]byte{g.configure()}
	case g.entries == generatedEntries/2 && g.role&(roleMirror|roleRestoring) != 0:
		g.role = roleBucket
		move := headerBlock(api.HeaderMove, fmt.Sprint(g.revisionOf("$KV.o.moved")))
		e.Commands = [][]byte{g.configure(), AppendPublish(nil, "$KV.b.moved", move, g.value())}
	default:
		for range 1 + g.IntN(12) {
			e.Commands = append(e.Commands, commandGenerators[g.kind(removing)].draw(g))
		}
	}
	e.Stamp = g.now
	if g.oneIn(20) {
		e.Stamp -= int64(time.Second) // Another leader, whose clock is behind.
	}
	return e
}

var generatedKinds = slices.Sorted(maps.Keys(commandGenerators))

// kind draws one of the kinds that the stream's role and format allow, by their weights.
func (g *logGenerator) kind(removing bool) (drawn Kind) {
	total := 0
	for _, k := range generatedKinds {
		c := commandGenerators[k]
		if c.roles&g.role == 0 || !g.allows(k) {
			continue
		}
		if removing && (k == KindExpireSome || k == KindExpireNewest) {
			c.weight *= 5
		}
		total += c.weight
		if g.IntN(total) < c.weight {
			drawn = k
		}
	}
	return drawn
}

// stepBytes draws a budget that ends a step after one key, after a few, or never.
func (g *logGenerator) stepBytes() uint64 { return oneOf[uint64](g, 1, 200, StepBytes) }

// configure draws new settings, with the flags that a leader sets at the current format.
func (g *logGenerator) configure() []byte {
	promotes := g.config.Mirror != nil && g.role != roleMirror
	g.config = g.settings()
	g.edits++
	c := &Configure{Config: g.config, Revision: g.edits, Created: 1, Sweeps: g.config.Retention == api.InterestRetention}
	c.Leases, c.Writers, c.Retains = g.format >= 8, g.format >= 8 && g.config.MayHoldWriters(), g.format >= 8 && g.config.Retain() > 0
	c.Links, c.Stepwise, c.Events, c.Exact = c.Retains && g.format >= 9, g.format >= 12, g.format >= 13, g.format >= 16
	c.ShortTTLs = g.allows(KindShortTTLs)
	if c.Events {
		c.Editor = generatedWriter
	}
	if g.allows(KindWindowStep) {
		c.WindowStep = oneOf[uint64](g, 4, 256)
	}
	if g.allows(KindStepBytes) {
		c.StepBytes = g.stepBytes()
	}
	if promotes && g.allows(KindBranch) {
		c.Branch = g.branch(api.CausePromote)
	} else if promotes && g.format >= 11 {
		c.Jump = 100
	}
	return EncodeConfigure(c)
}

func (g *logGenerator) settings() api.StreamConfig {
	b := kv.Bucket{Name: "b", History: 1, Metadata: map[string]string{}}
	c := b.StreamConfig()
	c.MaxMsgsPerSubject, c.MaxMsgs = oneOf[int64](g, 1, 2, 5, 5), oneOf[int64](g, -1, -1, -1, 12)
	c.MaxBytes, c.MaxMsgSize = oneOf[int64](g, -1, -1, 1500, 4000), oneOf[int32](g, -1, -1, 200)
	c.MaxAge, c.SubjectDeleteMarkerTTL = oneOf(g, 0, 0, 2*time.Second, time.Minute), oneOf(g, 0, 0, time.Second)
	c.Discard, c.DuplicateWindow, c.DenyDelete = oneOf(g, api.DiscardNew, api.DiscardOld), time.Second, false
	c.AllowMsgTTL, c.AllowAtomicPublish, c.AllowBatchPublish = true, true, true
	for _, setting := range [][]string{
		{api.MetadataRetain, "", "3s", "168h", "168h"},
		{api.MetadataRetainBytes, "", "", "6000"},
		{api.MetadataAudit, "", "true"},
		{api.MetadataKeepTTL, "", "true"},
		{api.MetadataCompactAfter, "", "1m"},
	} {
		if value := oneOf(g, setting[1:]...); value != "" {
			c.Metadata[setting[0]] = value
		}
	}
	switch g.role {
	case roleMirror:
		c.Subjects, c.Mirror, c.SubjectDeleteMarkerTTL, c.AllowMsgTTL = nil, generatedOrigin, 0, g.oneIn(2)
	case roleSource:
		c.Sources = []*api.StreamSource{generatedOrigin}
	case roleRestoring:
		return *c.ForParts()
	case rolePlain:
		c.Name, c.Metadata, c.AllowMsgSchedules = "S", nil, true
		c.Retention = oneOf(g, api.LimitsRetention, api.LimitsRetention, api.InterestRetention)
	}
	return c
}
