package cluster

import (
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// The handler of a peer's Raft message looks up the group, and then reads the meta state machine.
func TestMetaMachineIsPublishedBeforeItsGroup(t *testing.T) {
	c := New(Options{FS: vfs.NewMem(), Dir: "data", Name: "n", Hooks: deaf{}, Logger: logger(t)})
	started := make(chan error)
	c.registry.mu.RLock() // Start blocks when it registers the group.
	go func() { started <- c.Start() }()
	t.Cleanup(func() {
		c.registry.mu.RUnlock()
		if err := <-started; err != nil {
			t.Error(err)
		}
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	})
	eventually(t, "the meta state machine", func() bool { return c.Meta() != nil })
}
