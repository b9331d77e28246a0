package stream

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/storage"
)

// copyWorld is a mirror or source with a longer name than its origin, and the same limits.
type copyWorld struct {
	*stepWorld
	origin   *stepWorld
	key      string
	position uint64

	foreign bool // keys keep the origin's name, as across domains
	untimed bool // messages have no deadlines, as in 0.9
}

func newCopy(t *testing.T, origin *stepWorld, mirror bool, edit func(*api.StreamConfig)) *copyWorld {
	from, o := &api.StreamSource{Name: origin.config.Name}, &origin.config
	return &copyWorld{origin: origin, key: from.Key(), stepWorld: newBucket(t, "memory", "with-a-long-name", func(c *api.StreamConfig) {
		c.MaxBytes, c.MaxMsgSize, c.MaxMsgsPerSubject, c.Discard, c.MaxAge = o.MaxBytes, o.MaxMsgSize, o.MaxMsgsPerSubject, o.Discard, o.MaxAge
		if mirror {
			c.Mirror = from
		} else {
			c.Sources = []*api.StreamSource{from}
		}
		if edit != nil {
			edit(c)
		}
	})}
}

// follow copies the origin's new messages, up to the first refusal.
func (c *copyWorld) follow() *api.Error {
	c.now = max(c.now, c.origin.now)
	for seq, subj, ok := c.origin.NextSeq(nil, c.position+1); ok; seq, subj, ok = c.origin.NextSeq(nil, seq+1) {
		m, err := c.origin.Load(seq)
		must(c.t, err)
		if key, _ := ownKey(&c.origin.config, subj); !c.foreign {
			subj = c.subjectOf(key)
		}
		command := AppendCopied(nil, &Copied{Source: c.key, Origin: 1, Prev: c.position, Seq: seq, Subject: subj, Header: HeaderOfCopy(&m, c.key), Data: m.Data})
		if encode := []func([]byte, *Mirrored) []byte{AppendMirrored, AppendMirroredMember}[seq%2]; c.config.Mirror != nil {
			command = encode(nil, &Mirrored{Origin: 1, Prev: c.position, Seq: seq, Time: m.Time, Subject: subj, Header: m.Header, Data: m.Data,
				Timed: !c.untimed, Expires: m.Expires})
		}
		if r := c.try(command); r.Err != nil {
			return r.Err
		}
		c.position = seq
	}
	return nil
}

func (c *copyWorld) mustFollow() {
	c.t.Helper()
	if refused := c.follow(); refused != nil {
		c.t.Fatalf("after revision %d: %v", c.position, refused)
	}
}

func (c *copyWorld) finishPasses() {
	for step := c.s.NextPassStep(); step != nil; step = c.s.NextPassStep() {
		c.apply(step)
	}
}

func (c *copyWorld) checkUsage() {
	c.t.Helper()
	var sum Usage
	for seq, _, ok := c.NextSeq(nil, 1); ok; seq, _, ok = c.NextSeq(nil, seq+1) {
		m, _ := c.Load(seq)
		sum = sum.Plus(c.s.Weigh(&m))
	}
	if got := c.s.Usage(); got != sum {
		c.t.Fatalf("the running total is %+v, but the messages have %+v", got, sum)
	}
}

func TestCopyTakesWhatItsOriginTook(t *testing.T) {
	for seed := range uint64(24) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 0))
			origin := newBucket(t, "memory", "o", func(c *api.StreamConfig) {
				c.MaxBytes, c.MaxMsgSize, c.MaxMsgsPerSubject = 1500, 64, 1+rng.Int64N(3)
				c.AllowMsgTTL, c.SubjectDeleteMarkerTTL, c.Metadata[api.MetadataKeepTTL] = true, time.Second, "true"
				if seed%3 == 0 {
					c.Discard = api.DiscardOld
				}
				if seed%2 == 1 { // A source keeps the older revisions that expire in its origin.
					c.MaxMsgsPerSubject = 1
				}
			})
			origin.apply(EncodeConfigure(&Configure{Config: origin.config, Revision: 2, Leases: true, Exact: true}))
			c := newCopy(t, origin, seed%2 == 0, nil)
			c.apply(EncodeKeyEnd(0), EncodeOrigin(c.key, Origin{Rules: origin.s.Rules()}))
			for range 300 {
				block, value := []byte(nil), make([]byte, 1+rng.IntN(70))
				switch rng.IntN(12) {
				case 0:
					origin.now += time.Second
				case 1:
					c.open()
				case 2:
					block, value = headerBlock(header.Operation, "DEL"), nil
				case 3, 4, 5:
					block = headerBlock(header.TTL, "2s")
				}
				origin.settle()
				c.mustFollow()
				c.settle()
				origin.try(AppendPublish(nil, origin.subjectOf(fmt.Sprint(rng.IntN(30))), block, value))
				c.mustFollow()
				c.checkUsage()
				origin.Subjects(nil, "", func(subj string, _ storage.SubjectState) bool {
					key, _ := ownKey(&origin.config, subj)
					want, got := newestIn(origin, subj), newestIn(c, c.subjectOf(key))
					if due := want.Expires != 0 && want.Expires <= int64(c.now); !due && len(got.Data) != len(want.Data) {
						t.Fatalf("%s has %d bytes, want %d", key, len(got.Data), len(want.Data))
					}
					return true
				})
			}
		})
	}
}

func TestAllowanceCountsOlderMessagesInSteps(t *testing.T) {
	origin := newBucket(t, "memory", "o", func(c *api.StreamConfig) { c.MaxMsgsPerSubject, c.Discard = 1, api.DiscardOld })
	origin.fill("$KV.o.%d", 2500, 1)
	c := newCopy(t, origin, true, nil)
	c.mustFollow()
	c.apply(EncodeKeyEnd(0))
	c.config.MaxBytes = int64(origin.State().Bytes)
	c.configure()
	if c.s.NextPassStep() == nil {
		t.Fatal("one entry has counted all messages")
	}
	origin.fill("$KV.o.%d", 1500, 1)
	c.mustFollow()
	c.open()
	c.finishPasses()
	c.checkUsage()
	if n := c.State().Msgs; n != 2500 {
		t.Errorf("the mirror has %d keys", n)
	}
}

func TestSmallerLimitBoundsACopy(t *testing.T) {
	for name, block := range map[string][]byte{
		"values": nil, "markers": headerBlock(header.Operation, "DEL"), "headers": headerBlock("Padding", strings.Repeat("x", 400)),
		"padded markers": headerBlock(header.Operation, "DEL", "Padding", strings.Repeat("x", 400)),
	} {
		origin := newBucket(t, "memory", "o", withoutMarkers)
		origin.write("$KV.o.%d", 500, 100, string(block))
		c := newCopy(t, origin, true, func(c *api.StreamConfig) { c.MaxBytes = 2000 })
		c.apply(EncodeKeyEnd(0))
		bound := uint64(2400)
		if name == "markers" {
			bound *= 4
		}
		for _, factor := range []uint64{1, 2} {
			if c.follow() == nil || c.State().Bytes > factor*bound {
				t.Errorf("%s: the mirror holds %d bytes", name, c.State().Bytes)
			}
			c.apply(EncodeOrigin(c.key, Origin{CatchUp: 500}))
		}
	}
}

func TestSkippedValuesAreReportedUntilReplaced(t *testing.T) {
	for _, mirror := range []bool{true, false} {
		origin := newBucket(t, "memory", "o", withoutMarkers)
		c := newCopy(t, origin, mirror, func(c *api.StreamConfig) { c.MaxMsgSize = 10 })
		c.apply(EncodeKeyEnd(0))
		want := func(keys int) {
			t.Helper()
			c.mustFollow()
			c.open()
			if got := c.s.Skipped(c.key, int64(c.now)); (got == nil) != (keys == 0) || got != nil && (got.Keys != keys || got.More != (keys > skippedMax)) {
				t.Fatalf("mirror %t: skipped %+v, want %d keys", mirror, got, keys)
			}
		}
		origin.fill("$KV.o.%d", 2, 2)
		want(2)
		origin.putKey("0", "fits")
		want(1)
		origin.putKey("1", "", header.Operation, "DEL")
		want(0)
		origin.fill("$KV.o.%d", skippedMax+50, 1)
		want(skippedMax + 1)
		c.config.Metadata[api.MetadataAcceptMissed] = time.Unix(0, int64(c.now+time.Second)).UTC().Format(time.RFC3339)
		c.configure()
		want(0)
	}
}

func TestMirrorDropsTheHistoryThatItsOriginDrops(t *testing.T) {
	for history, want := range map[int64][]string{5: {"new"}, 6: {"old", "new"}} {
		origin := newBucket(t, "memory", "o", withoutMarkers)
		origin.putKey("k", "old")
		origin.putKey("k", "new", header.TTL, "1h")
		c := newCopy(t, origin, true, func(c *api.StreamConfig) { c.MaxMsgsPerSubject = history })
		c.apply(EncodeKeyEnd(0), EncodeOrigin(c.key, Origin{Rules: origin.s.Rules()}))
		c.mustFollow()
		c.apply(AppendMirroredRemovals(nil, 2, []api.KeyRemoval{{Subject: c.subjectOf("k"), Seq: 1}}))
		c.wantHistory("k", want...)
		if c.s.Skippable(false) {
			t.Error("a read during an expiry backlog would show the older revision")
		}
	}
}
