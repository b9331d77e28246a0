package node

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/cluster"
)

type fixedDiskState struct {
	probe error
	full  bool
}

func (d fixedDiskState) ProbeDisk() error      { return d.probe }
func (d fixedDiskState) MeasureDiskFull() bool { return d.full }

func TestShutdownGivesUpOnlyOnStalledOrFullDisk(t *testing.T) {
	for name, c := range map[string]struct {
		disk        fixedDiskState
		needs, want time.Duration
	}{
		"healthy":        {fixedDiskState{}, time.Hour, time.Hour},
		"stalled":        {fixedDiskState{probe: cluster.ErrDiskStalled}, time.Hour, stopTimeout},
		"full":           {fixedDiskState{full: true}, time.Hour, fullDiskStopTimeout},
		"full, but fits": {fixedDiskState{full: true}, 10 * time.Second, 10 * time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			stopped, began := make(chan error, 1), time.Now()
			defer time.AfterFunc(c.needs, func() { stopped <- nil }).Stop()
			err := awaitStop(stopped, c.disk)
			if took := time.Since(began); took != c.want || (err != nil) != (c.want < c.needs) {
				t.Errorf("%s: returned %v after %s, want %s", name, err, took, c.want)
			}
		})
	}
}
