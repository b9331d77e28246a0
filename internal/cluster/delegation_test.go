package cluster

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/meta"
)

// A server of an earlier release removes without a check. While it does so on behalf of this one, a second removal must
// not be checked against the state from before the first.
func TestDelegatedRemovalIsGuarded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := taggedTrio(t, "", "a", "b", "c", "d", "e")
		c.createOn("b", 0, 1, 2)
		via := c.servers[3]
		unguarded := func(end func(error)) {
			time.AfterFunc(time.Second, func() {
				via.ProposeMeta(meta.Encode(meta.KindRemoveServer, &meta.RemoveServer{ID: c.servers[0].ServerID()}), metaOutcome(end))
			})
		}
		via.RemoveThrough(c.servers[0].ServerID(), unguarded, func(err error) { t.Errorf("first removal: %v", err) })
		synctest.Wait()
		err := c.remove(3, 1, false)
		if _, refused := errors.AsType[*api.Error](err); !refused {
			t.Errorf("second removal: %v", err)
		}
	})
}
