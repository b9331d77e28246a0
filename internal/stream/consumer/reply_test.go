package consumer

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cleatkv/cleat/internal/storage"
)

// One encoder serves several streams, whose sequences coincide, and its earlier results must stay intact.
func TestReplySubjects(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 1))
	var e replyEncoder
	var got, want []string
	for i := range uint64(2000) {
		m := storage.Message{Seq: 1 + random.Uint64N(70), Time: 1e18 + random.Int64N(2)}
		got = append(got, e.encode("$JS.ACK.s.c.", &m, 3, i, 2000-i))
		want = append(want, fmt.Sprintf("$JS.ACK.s.c.3.%d.%d.%d.%d", m.Seq, i, m.Time, 2000-i))
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
