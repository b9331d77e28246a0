package node

import (
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
)

const volumeBytes = 10 << 30

// emptyVolume reports a disk of volumeBytes.
type emptyVolume struct{ vfs.FS }

func (emptyVolume) GetDiskUsage(string) (vfs.DiskUsage, error) {
	return vfs.DiskUsage{AvailBytes: volumeBytes, TotalBytes: volumeBytes}, nil
}

func TestTwentyDefaultWindowsFitAVolume(t *testing.T) {
	for name, quota := range map[string]string{"disk": "", "quota": "jetstream { max_file_store: 10GB }"} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newTestCluster(t)
				if quota == "" {
					c.adjust = func(_ int, w *World) { w.FS = emptyVolume{w.FS} }
				}
				c.start(1, initDefaults+quota, 1)
				time.Sleep(10 * time.Second)
				_, js := c.connect(1)
				var creators sync.WaitGroup
				for i := range 20 {
					cfg := jetstream.KeyValueConfig{Bucket: fmt.Sprint("b", i), MaxBytes: int64(i%3) * 100 << 20}
					if i%4 == 0 {
						cfg.Metadata = map[string]string{api.MetadataStorage: api.StorageRocksDB}
					}
					creators.Go(func() {
						if _, err := js.CreateKeyValue(t.Context(), cfg); err != nil {
							t.Error(err)
						}
					})
				}
				creators.Wait()
				var sum uint64
				for i := range 20 {
					sum += bucketInfo(t, js, fmt.Sprint("b", i)).Config.RetainBytes()
				}
				if percent := 100 * sum / volumeBytes; percent < 40 || percent >= 60 {
					t.Errorf("the bounds add up to %d%% of the volume", percent)
				}
			})
		})
	}
}
