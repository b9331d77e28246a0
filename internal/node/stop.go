package node

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/cluster"
)

// fullDiskStopTimeout limits a shutdown on a full disk, where a checkpoint may wait for space forever.
const fullDiskStopTimeout = 15 * time.Second

// diskState reports whether the disk is stalled or full. Either can block a shutdown.
type diskState interface {
	ProbeDisk() error
	MeasureDiskFull() bool
}

// stop stops the parts in the reverse order of starting, and continues when one fails.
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
	if n.cluster == nil {
		return <-stopped
	}
	return awaitStop(stopped, n.cluster)
}

// awaitStop returns the result of a shutdown. It gives up on a stalled or full disk, which is as safe as a crash.
func awaitStop(stopped <-chan error, disk diskState) error {
	began := time.Now()
	for wait := stopTimeout; ; wait = time.Second {
		select {
		case err := <-stopped:
			return err
		case <-time.After(wait):
		}
		var reason error
		switch {
		case errors.Is(disk.ProbeDisk(), cluster.ErrDiskStalled):
			reason = cluster.ErrDiskStalled
		case time.Since(began) >= fullDiskStopTimeout && disk.MeasureDiskFull():
			reason = errors.New("the disk is full")
		}
		if reason != nil && len(stopped) == 0 {
			return fmt.Errorf("exiting without a checkpoint, because %w; no acknowledged write is lost", reason)
		}
	}
}
