package filelog

import (
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/storagetest"
)

func TestSweep(t *testing.T) {
	for name, paged := range map[string]bool{"index": false, "pages": true} {
		k := storagetest.Kind{Options: storage.Options{Compress: paged}, Open: func(fs vfs.FS, dir string) (storage.Store, error) {
			return OpenStore(fs, dir, WithPaging(func() bool { return paged }), WithBlockBytes(8<<10, 64<<10), WithCompactBytes(4<<10), func(s *Store) {
				s.tuning.pageBytes, s.tuning.pendingBytesMin, s.tuning.pendingBytesMax = 256, 1<<10, 8<<10
				s.tuning.allSmallBytes = 0
			})
		}}
		t.Run(name+"/RemovesValues", func(t *testing.T) { storagetest.SweepRemovesValues(t, k) })
		t.Run(name+"/RemovesStates", func(t *testing.T) { storagetest.SweepRemovesStates(t, k) })
		t.Run(name+"/Resumes", func(t *testing.T) { storagetest.SweepResumes(t, k) })
		t.Run(name+"/BesideReaders", func(t *testing.T) { storagetest.SweepBesideReaders(t, k) })
		t.Run(name+"/Waits", func(t *testing.T) { storagetest.SweepWaits(t, k) })
	}
}
