package stream

import (
	"bytes"
	"errors"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/memory"
)

func TestForeignDataIsRefused(t *testing.T) {
	const created = int64(time.Hour)
	empty := func() *Stream {
		engine, err := memory.NewStore().Open("s", storage.Options{})
		if err != nil {
			t.Fatal(err)
		}
		s, err := Open(engine, replica.Entry{Index: 10, Term: 1})
		if err != nil {
			t.Fatal(err)
		}
		return s
	}
	for name, c := range map[string]struct {
		stored  uint64
		want    Identity
		foreign bool
	}{
		"same incarnation":    {5, Identity{"S", 5, 1}, false},
		"another incarnation": {5, Identity{"S", 6, created}, true},
		"another name":        {0, Identity{"T", 0, created}, true},
		"no id, same time":    {0, Identity{"S", 0, created + 1}, false},
		"no id, another time": {0, Identity{"S", 0, created + int64(time.Second)}, true},
	} {
		commands := [][]byte{EncodeConfigure(&Configure{Config: api.StreamConfig{Name: "S"}, Revision: 1, Created: created, Incarnation: c.stored})}
		stored, logged, installed := empty(), empty(), empty()
		var snapshot bytes.Buffer
		_, err := stored.Apply(replica.Entry{Index: 11, Term: 1}, 1, commands)
		_, written := stored.WriteSnapshot(&snapshot)
		if err := errors.Join(err, written, logged.Expect(c.want), installed.Expect(c.want)); err != nil {
			t.Fatal(err)
		}
		_, applied := logged.Apply(replica.Entry{Index: 11, Term: 1}, 1, commands)
		for where, err := range map[string]error{"engine": stored.Expect(c.want), "log": applied, "snapshot": installSnapshot(installed, &snapshot)} {
			if errors.Is(err, ErrForeignData) != c.foreign || !c.foreign && err != nil {
				t.Errorf("%s, in the %s: %v", name, where, err)
			}
		}
	}
}
