package kube

import (
	"testing"
	"testing/synctest"
)

// The pod c-0 is restarted last.
func TestNoPodRestartsIfOneWouldEmptyABucket(t *testing.T) {
	const all = "restart c-2, restart c-1, restart c-0"
	synctest.Test(t, func(t *testing.T) {
		f := newFake(t, 3)
		f.soleOn, f.inMemory = "c-0", true
		for _, image := range []string{"v2", "v3"} { // from the previous release, and from this one
			f.dir.Image = image
			f.expect(Options{}, "bucket cache of account APP: cleat kv edit cache --replicas 3", "")
			f.expect(Options{AcceptMemoryLoss: true}, "", all)
		}
		f = newFake(t, 3)
		f.soleOn, f.dir.Image = "c-0", "v2"
		f.expect(Options{}, "", all) // The bucket is on disk.
	})
}
