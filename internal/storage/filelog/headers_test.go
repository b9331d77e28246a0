package filelog

import (
	"bytes"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/index"
)

// If a delete marker were read as a message without a header, its key would be listed.
func TestBareDataIsNeverWrong(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	some := func(bits int) int { return r.IntN(1 << r.IntN(bits)) }
	for range 20_000 {
		m := storage.Message{Seq: r.Uint64()>>r.IntN(64) | 1, Subject: strings.Repeat("s", 1+some(10)), Data: make([]byte, some(12))}
		for i := range min(some(12), len(m.Data)) {
			m.Data[i] = byte(r.Uint32())
		}
		if r.IntN(2) == 0 {
			m.Header = bytes.Repeat([]byte("h"), 1+some(17))
		}
		var scratch []byte
		if r.IntN(2) == 0 {
			scratch = make([]byte, 1)
		}
		rec, _ := appendRecord(nil, &m, 1, blockHeaderBytes, scratch)
		data, ok := bareData(&index.Entry{Seq: m.Seq, Subject: m.Subject, Size: m.Size(), Loc: index.Loc{Len: uint32(len(rec))}})
		if want := m.Header == nil && rec[4] == kindPlain; ok != want || ok && data != len(m.Data) {
			t.Fatalf("sequence %d, subject %d, header %d, data %d, kind %d: %d, %t", m.Seq, len(m.Subject), len(m.Header), len(m.Data), rec[4], data, ok)
		}
	}
}
