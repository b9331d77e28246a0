package cluster

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/cleatkv/cleat/internal/api"
)

func TestRecoveryPreviewReplaysTheLogWithoutWriting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := onSimulatedDisks(t)
		create(t, c.servers[0], bucket("b", 3, api.FileStorage))
		rocks := bucket("r", 3, api.FileStorage)
		rocks.Metadata = map[string]string{api.MetadataStorage: api.StorageRocksDB}
		create(t, c.servers[0], rocks)
		for _, name := range []string{"b", "r"} {
			c.putAnywhere(0, "KV_"+name, "$KV."+name+".late", "only in the log")
			c.settled("KV_"+name, 3)
		}
		c.cut(2)
		c.closeAll()
		readOnly := errorfs.Wrap(c.fs[2], errorfs.InjectorFunc(func(op errorfs.Op) error {
			if op.Kind.ReadOrWrite() == errorfs.OpIsWrite && op.Kind != errorfs.OpLock && op.Kind != errorfs.OpFileClose {
				t.Errorf("the preview wrote to %s", op.Path)
			}
			return nil
		}))
		preview, err := Recover(Options{FS: readOnly, Dir: "data", Logger: logger(t)}, false)
		if err != nil {
			t.Fatal(err)
		}
		if got, want := fmt.Sprint(preview.Streams), fmt.Sprint(c.recoverFrom(2).Streams); got != want {
			t.Errorf("preview %s\nresult  %s", got, want)
		}
		if b := preview.Streams[0]; b.Messages != 1 || b.LastWrite.IsZero() {
			t.Errorf("%+v", b)
		}
	})
}

func TestSoleReplicaAvoidsASilentServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t, 3)
		via := 0
		for c.servers[via].ServerID() != c.servers[0].MetaLeader() {
			via++
		}
		silent := (via + 1) % 3
		c.silence(silent)
		for i := range 3 {
			create(t, c.servers[via], bucket(fmt.Sprint("b", i), 1, api.FileStorage))
			if _, there := c.servers[via].Stream("$G", fmt.Sprint("KV_b", i)).Assignment().On(c.servers[silent].ServerID()); there {
				t.Fatalf("bucket %d is on the silent server", i)
			}
		}
	})
}

func TestMinorityAdvisesNoRemoval(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t, 3)
		create(t, c.servers[0], bucket("m", 3, api.MemoryStorage))
		c.settled("KV_m", 3)
		time.Sleep(10 * time.Second)
		c.silence(0)
		time.Sleep(6 * strandedAfter)
		why := fmt.Sprint(c.servers[0].Stream("$G", "KV_m").Healthy())
		if !strings.Contains(why, "reaches no majority") || strings.Contains(why, "remove") {
			t.Errorf("health: %s", why)
		}
	})
}
