package cluster

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/quota"
	"github.com/cleatkv/cleat/internal/stream"
)

// An account without a quota cannot exceed the server's limit with message ids or leases.
func TestServerLimitCountsAuxiliaryState(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const limit, idLen = 1 << 20, 60_000
		c := start(t, Options{FS: vfs.NewMem(), Name: "S1", Allowance: func() (int64, int64) { return limit, -1 }})
		cfg := bucket("a", 1, api.MemoryStorage)
		cfg.DuplicateWindow = time.Hour
		s := create(t, c, cfg)
		propose := func(command []byte) error {
			_, err := call(t, func(done func(any, error)) { s.Propose(command, WaiterFunc(done)) })
			return err
		}
		// write returns the error of a write with a new id, after the server has recounted if necessary.
		n := 0
		write := func(line string, idLen int) error {
			n++
			command := stream.AppendPublish(nil, "$KV.a.k", fmt.Appendf(nil, "NATS/1.0\r\n%sNats-Msg-Id: %0*d\r\n\r\n", line, idLen, n), nil)
			if propose(command) == nil {
				return nil
			}
			time.Sleep(2 * maintainEvery)
			return propose(command)
		}
		for write("", idLen) == nil {
			if n*idLen > quota.AuxiliaryFree+2*limit+idLen { // One more limit fits between two counts.
				t.Fatal("the server is never full")
			}
		}
		if n*idLen < quota.AuxiliaryFree {
			t.Fatalf("refused after only %d bytes of ids", n*idLen)
		}
		for i := 0; !errors.Is(propose(stream.EncodeLeases(stream.KindLeaseGrant, api.LeaseID(uint64(i), time.Hour))), ErrNoSpace); i++ {
			time.Sleep(10 * time.Millisecond)
			if i > 1000 {
				t.Fatal("a full server grants leases")
			}
		}
		if err := propose(stream.AppendPublish(nil, "$KV.a.other", nil, make([]byte, limit/4))); err != nil {
			t.Errorf("a write without an id: %v", err)
		}
		if err := write("KV-Operation: DEL\r\n", 100); !errors.Is(err, ErrNoSpace) {
			t.Errorf("a delete with a new id: %v", err)
		}
		if err := propose(stream.EncodeLeases(stream.KindLeaseRevoke, api.LeaseID(0, time.Hour))); err != nil {
			t.Errorf("a revocation: %v", err)
		}
		time.Sleep(time.Hour + time.Minute)
		if err := write("", idLen); err != nil {
			t.Errorf("after the duplicate window: %v", err)
		}
	})
}
