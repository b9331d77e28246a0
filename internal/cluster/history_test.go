package cluster

import (
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

// lateLearner runs the reconciler's startup read when a stream already exists, as a delayed goroutine would.
type lateLearner struct{ deaf }

func (lateLearner) StreamStarted(s *Stream) { s.c.reconciler.learnIssued() }

func TestMemoryStreamIsLostOnlyByARestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := Options{FS: vfs.NewMem(), Name: "S1", Hooks: lateLearner{}}
		for _, want := range []string{api.CauseCreate, api.CauseMemoryLost} {
			c := start(t, o)
			succeed(t, loop.Await(t.Context(), c.ReadMeta)) // A server does this before it serves requests.
			s := create(t, c, bucket("b", 1, api.MemoryStorage))
			if got := s.Machine().History().Cause; got != want {
				t.Errorf("the cause of the history is %q, want %q", got, want)
			}
			succeed(t, c.Close())
		}
	})
}
