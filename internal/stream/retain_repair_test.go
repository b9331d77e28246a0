package stream

import (
	"testing"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/memory"
	"github.com/cleatkv/cleat/internal/stream/changelog"
)

// An offline repair discards a corrupt window, but keeps the configuration that asks for one.
func TestRetentionResumesAfterItsWindowWasDiscarded(t *testing.T) {
	engine, err := memory.NewStore().Open("e", storage.Options{})
	must(t, err)
	config := api.StreamConfig{Name: "KV_b", Subjects: []string{"k.>"}, Metadata: map[string]string{api.MetadataRetain: "1h"}}
	configure := [][]byte{EncodeConfigure(&Configure{Config: config, Revision: 1, Retains: true, Links: true})}
	for index := uint64(1); index <= 3; index += 2 {
		s, err := Open(engine, replica.Entry{})
		must(t, err)
		_, err = s.Apply(replica.Entry{Index: index, Term: 1}, 1, configure) // The second one is a no-op.
		must(t, err)
		if changelog.OpenArchive(engine) == nil {
			t.Fatalf("no retention window after entry %d", index)
		}
		tx := engine.Begin()
		tx.DeleteAux("retain/window")
		must(t, tx.Commit(storage.Applied{Index: index + 1, Term: 1}))
	}
}
