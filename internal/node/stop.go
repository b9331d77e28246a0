package node

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/cluster"
)

// stop stops the parts in the reverse order of starting, and continues when one fails. It gives up on a stalled disk,
// which is as safe as a crash.
func (n *node) stop() error {
	n.stopping.Store(true)
	n.log.Info("Initiating Shutdown...")
	defer n.log.Info("Server Exiting..")
	stopped := make(chan error, 1)
	go func() {
		var errs []error
		for _, f := range slices.Backward(n.stops) {
			errs = append(errs, f())
		}
		stopped <- errors.Join(errs...)
	}()
	for wait := stopTimeout; ; wait = time.Second {
		select {
		case err := <-stopped:
			return err
		case <-time.After(wait):
		}
		if n.cluster != nil && errors.Is(n.cluster.ProbeDisk(), cluster.ErrDiskStalled) && len(stopped) == 0 {
			return fmt.Errorf("exiting without a checkpoint, because %w; no acknowledged write is lost", cluster.ErrDiskStalled)
		}
	}
}
