//go:build unix

package backup

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/memory"
	"github.com/cleatkv/cleat/internal/stream"
)

// shadow applies commands to a real state machine, and gives a track what a tail would receive.
type shadow struct {
	track
	engine   *recordingEngine
	stream   *stream.Stream
	index    uint64
	now      time.Duration
	reported uint64 // the position in the stream's removal log
}

// recordingEngine collects the stored messages, even those that leave in the same log entry.
type recordingEngine struct {
	storage.Engine
	stored []storage.Message
}

type recordingTx struct {
	storage.Tx
	engine *recordingEngine
}

func (e *recordingEngine) Begin() storage.Tx { return recordingTx{e.Engine.Begin(), e} }

func (tx recordingTx) Append(m storage.Message) error {
	tx.engine.stored = append(tx.engine.stored, m)
	return tx.Tx.Append(m)
}

func newShadow(config api.StreamConfig) *shadow {
	config.Name, config.MaxMsgSize, config.AllowRollup, config.AllowMsgTTL = "KV_B", -1, true, true
	s := &shadow{track: track{model: newModel(&config)}, engine: &recordingEngine{Engine: memory.New()}, index: 1, now: time.Hour}
	s.stream = must(stream.Open(s.engine, replica.Entry{Index: 1, Term: 1}))
	s.apply(stream.EncodeConfigure(&stream.Configure{Config: config, Revision: 1, Created: 1, Stepwise: true}))
	s.apply(stream.EncodeLogTime(0))
	return s
}

func (s *shadow) apply(command []byte) {
	s.index++
	must(s.stream.Apply(replica.Entry{Index: s.index, Term: 1}, int64(s.now), [][]byte{command}))
	s.model.policy.KeyEndFrom = s.stream.KeyEndFrom()
	var removals []api.Removal
	removals, s.reported = s.stream.Removals().Since(s.reported)
	purgeBefore := func(seq uint64) {
		for ; len(removals) > 0 && removals[0].After < seq; removals = removals[1:] {
			s.model.purge(&removals[0])
		}
	}
	for _, m := range s.engine.stored {
		purgeBefore(m.Seq)
		m.Expires = 0 // The model must derive it, as with an older server.
		s.model.apply(&m)
	}
	purgeBefore(stream.SeqMax)
	s.engine.stored = nil
}

func (s *shadow) put(key int, line string) {
	var block []byte
	if line != "" {
		block = []byte(header.Line + line + "\r\n\r\n")
	}
	s.apply(stream.AppendPublish(nil, fmt.Sprint("$KV.B.", key), block, []byte("v")))
}

// checkpoint compares the counts as a follower does. older omits what servers up to 0.9 do not report.
func (s *shadow) checkpoint(older bool) error {
	info := &api.StreamInfo{State: stream.StateOf(s.engine), TimeStamp: time.Unix(0, int64(s.now))}
	if next, _ := s.stream.NextDeadline(); !older {
		info.Applied = &api.Applied{Time: int64(s.now), NextExpiry: next}
	}
	if !s.model.matches(info) {
		return fmt.Errorf("the model has %v, and the stream %v", s.model.revisions(), s.revisions(stream.SeqMax))
	}
	defer func() { s.through = info.TimeStamp }()
	return s.checkSurplus(info)
}

func (s *shadow) revisions(upTo uint64) (seqs []uint64) {
	for seq, _, ok := s.engine.NextSeq(nil, 1); ok && seq <= upTo; seq, _, ok = s.engine.NextSeq(nil, seq+1) {
		seqs = append(seqs, seq)
	}
	return seqs
}

func oneOf[T any](random *rand.Rand, choices ...T) T { return choices[random.IntN(len(choices))] }

// The stream expires late and in small steps. No checkpoint may notice a difference, and a restore to a moment with
// overdue keys must select what a read then returns.
func TestModelFollowsTheStream(t *testing.T) {
	t.Parallel()
	for seed := range uint64(1500) {
		random := rand.New(rand.NewPCG(seed, 99))
		config := api.StreamConfig{
			MaxMsgsPerSubject: oneOf[int64](random, 1, 2, 4), MaxBytes: oneOf[int64](random, -1, 400), MaxMsgs: oneOf[int64](random, -1, -1, 6),
			Discard: oneOf(random, api.DiscardNew, api.DiscardOld), MaxAge: oneOf(random, 0, 0, 3*time.Second),
			SubjectDeleteMarkerTTL: oneOf(random, 0, 0, time.Second, 1500*time.Millisecond),
		}
		s, upgrade := newShadow(config), random.IntN(80)
		for step := range 60 {
			s.now += time.Duration(random.Int64N(int64(400 * time.Millisecond)))
			switch n := random.IntN(20); {
			case step == upgrade:
				s.apply(stream.EncodeKeyEnd(s.engine.State().LastSeq + 1))
			case n < 4:
				s.apply(stream.EncodeExpireSome(oneOf[uint64](random, 1, 100)))
			case n == 4:
				s.apply(stream.EncodePurge(&stream.Purge{Filter: fmt.Sprint("$KV.B.", random.IntN(4))}))
			case n < 8:
				if err := s.checkpoint(false); err != nil || !s.surplus.agreed.IsZero() {
					t.Fatalf("seed %d, step %d: %v, %+v in %+v", seed, step, err, s.surplus, config)
				}
			default:
				s.put(random.IntN(4), oneOf(random, "", "", "Nats-TTL: 1", "Nats-TTL: 1.9s", "Nats-TTL: 2.5s", "Nats-TTL: never",
					"KV-Operation: DEL", "KV-Operation: PURGE\r\nNats-Rollup: sub\r\nNats-TTL: 2s"))
			}
		}
		if config.Discard == api.DiscardOld && config.SubjectDeleteMarkerTTL > 0 { // Overdue markers may evict.
			s.apply(stream.EncodeExpire())
		}
		s.model.settle(int64(s.now))
		got, last := s.model.revisions(), s.engine.State().LastSeq
		s.apply(stream.EncodeExpire())
		if want := s.revisions(last); !slices.Equal(got, want) {
			t.Fatalf("seed %d: the model has %v, and the stream %v in %+v", seed, got, want, config)
		}
	}
}

func TestOnlyALastingSurplusBreaksATrack(t *testing.T) {
	for name, c := range map[string]struct {
		puts, expiries uint64 // in each second
		wrong          bool
	}{
		"steady expiry":               {puts: 20, expiries: 100},
		"a growing backlog":           {puts: 20, expiries: 3},
		"a wrong model":               {wrong: true},
		"a wrong model amid expiries": {puts: 20, expiries: 100, wrong: true},
	} {
		for _, older := range []bool{false, true} {
			if older && c.wrong && c.puts > 0 { // An older server's expiries hide a surplus that is smaller.
				continue
			}
			s := newShadow(api.StreamConfig{MaxMsgsPerSubject: 1})
			s.put(0, "")
			err := s.checkpoint(older)
			if c.wrong {
				s.model.remove(0)
			}
			for second := 0; second < 120 && err == nil; second++ {
				s.apply(stream.EncodeExpireSome(c.expiries))
				for i := range uint64(20) {
					s.now += 50 * time.Millisecond
					if i < c.puts {
						s.put(int(s.index), "Nats-TTL: 1s")
					}
				}
				err = s.checkpoint(older)
			}
			if (err != nil) != c.wrong {
				t.Errorf("%s, older server %t: %v", name, older, err)
			}
		}
	}
}
