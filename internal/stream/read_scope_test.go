package stream

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/fields"
	"github.com/cleatkv/cleat/internal/header"
)

// TestReadScopeCoversAllChanges applies random commands under random configurations. The newest message of a key must
// change only if ReadScope has said that it may.
func TestReadScopeCoversAllChanges(t *testing.T) {
	spared := 0
	for seed := range uint64(20) {
		r, w := rand.New(rand.NewPCG(seed, 1)), newWorld(t)
		scope := ReadScope{w.s}
		reconfigure(r, w)
		w.apply(EncodeLogTime(0)) // Writes expire the keys that they depend on.
		for step := range 300 {
			w.now += time.Duration(r.IntN(int(400 * time.Millisecond)))
			switch r.IntN(40) {
			case 0:
				reconfigure(r, w)
			case 1:
				w.configure(`{"allow_atomic":true,"allow_msg_ttl":true,"allow_rollup_hdrs":true,"max_msgs_per_subject":1}`)
			case 2:
				w.configure(`{"subject_transform":{"src":"a.1","dest":"a.2"}}`)
			}
			command := randomScopeCommand(r)
			var named []string
			all := scope.Affects(command, func(key []byte) { named = append(named, string(key)) })
			before := newestByKey(t, w.s)
			w.apply(command)
			for i, seq := range newestByKey(t, w.s) {
				key := fmt.Sprint("a.", i)
				if all || slices.Contains(named, key) {
					continue
				}
				spared++
				if seq != before[i] {
					t.Fatalf("seed %d, step %d: %q changed %s from %d to %d, but affects only %v", seed, step, command, key, before[i], seq, named)
				}
			}
		}
	}
	if spared == 0 {
		t.Error("every command affects every key")
	}
}

func randomScopeCommand(r *rand.Rand) []byte {
	key := func() string { return fmt.Sprint("a.", r.IntN(8)) }
	block := func(lines string) []byte { return []byte(header.Line + lines + "\r\n\r\n") }
	switch r.IntN(20) {
	case 0:
		return AppendPublish(nil, key(), block(header.Rollup+": ALL"), nil)
	case 1:
		return AppendPublish(nil, "a.*", block(header.Rollup+": sub"), nil)
	case 2, 3:
		return AppendPublish(nil, key(), block(header.ExpectedSubjectSeq+": 0\r\n"+header.ExpectedSubject+": "+key()), nil)
	case 4:
		return AppendPublish(nil, "a.*", block(header.ExpectedSubjectSeq+": 0"), nil)
	case 5, 6:
		var body []byte
		for range 3 {
			body = fields.AppendBytes(body, appendMessage(nil, key(), randomHeader(r), nil))
		}
		return EncodeBatch(body)
	}
	return randomCommands(r)[0]
}

func newestByKey(t *testing.T, s *Stream) (seqs [8]uint64) {
	for i := range seqs {
		m, _, err := s.Last(fmt.Sprint("a.", i))
		if err != nil {
			t.Fatal(err)
		}
		seqs[i] = m.Seq
	}
	return seqs
}

func TestReadScopeFollowsConfiguration(t *testing.T) {
	w := newWorld(t)
	scope := ReadScope{w.s}
	var last uint64
	for _, mode := range []string{"", "lease", "lease", "stale", "lease", ""} {
		w.configure(fmt.Sprintf(`{"metadata":{"cleat.reads":%q}}`, mode))
		revision, on := scope.Revision(), mode == "lease"
		if (revision != 0) != on || on && revision == last {
			t.Errorf("mode %q has revision %d after %d", mode, revision, last)
		}
		if got := scope.Enables(EncodeConfigure(&Configure{Config: *w.s.Config()})); got != on {
			t.Errorf("a configuration with mode %q enables leases: %t", mode, got)
		}
		last = revision
	}
}
