package cluster

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/meta"
)

// Earlier releases remove a server without checking that buckets keep their quorum. If this server has delegated a removal
// to such a release, it must take that removal into account when it checks a second one.
func TestDelegatedRemovalIsGuarded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := taggedTrio(t, "", "a", "b", "c", "d", "e")
		c.createOn("b", 0, 1, 2)
		via := c.servers[3]
		unguarded := func(end func(error)) {
			time.AfterFunc(time.Second, func() {
				via.ProposeMeta(meta.Encode(meta.KindRemoveServer, &meta.RemoveServer{ID: c.servers[0].ServerID()}), meta.Outcome(end))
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
