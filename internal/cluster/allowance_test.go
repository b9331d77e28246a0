package cluster

import (
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/sim/simfs"
)

// What the streams of one storage hold together is kept within what they may hold; deletes go through, and with
// room again puts do. The other storage has its own limit.
//
// On the fake clock no count falls between the admission of a write and its application, where it would be off by that write.
func TestAllowance(t *testing.T) { synctest.Test(t, testAllowance) }

func testAllowance(t *testing.T) {
	var file, counts atomic.Int64
	file.Store(1 << 20)
	c := start(t, Options{FS: vfs.NewMem(), Name: "S1", Allowance: func() (int64, int64) {
		counts.Add(1)
		return 256 << 10, file.Load()
	}})
	inFile := []*Stream{create(t, c, bucket("a", 1, api.FileStorage)), create(t, c, bucket("b", 1, api.FileStorage))}
	inMemory := create(t, c, bucket("m", 1, api.MemoryStorage))
	eventually(t, "a count", func() bool { return counts.Load() > 1 })
	value := strings.Repeat("v", 10_000)
	fill := func(what string, allowed int, all ...*Stream) {
		t.Helper()
		time.Sleep(time.Millisecond) // A count that is due at this instant ends first.
		held := func() (n int) {
			for _, s := range all {
				n += int(s.Machine().State().Bytes)
			}
			return n
		}
		for i := 0; ; i++ {
			s := all[i%len(all)]
			_, err := put(t, s, fmt.Sprintf("$%s.k%d", strings.Replace(s.Name(), "_", ".", 1), i), value)
			if errors.Is(err, ErrNoSpace) {
				break
			}
			if err != nil || held() > allowed {
				t.Fatalf("%s: put %d: %v; %d bytes are held of %d", what, i, err, held(), allowed)
			}
		}
		if held() < allowed/2 {
			t.Errorf("%s: refused with %d bytes held of %d", what, held(), allowed)
		}
	}
	fill("file", 1<<20, inFile...)
	fill("memory", 256<<10, inMemory)
	for what, command := range map[string][]byte{
		"a batch":                stream.EncodeBatch(stream.AppendMember(nil, "$KV.a.x", nil, []byte(value))),
		"a fast batch":           stream.EncodeFast(false, stream.AppendMember(nil, "$KV.a.x", nil, []byte(value))),
		"a message of a backup":  stream.AppendRestored(nil, &stream.Restored{Seq: 1, Subject: "$KV.a.x", Data: []byte(value)}),
		"a message of an origin": stream.AppendCopied(nil, &stream.Copied{Seq: 1, Subject: "$KV.a.x", Data: []byte(value)}),
	} {
		if r, err := call(t, func(done func(any, error)) { inFile[0].Propose(command, WaiterFunc(done)) }); !errors.Is(err, ErrNoSpace) {
			t.Errorf("%s is let in: %v, %v", what, r, err)
		}
	}

	// A delete of a key is let through, and makes room: a bucket keeps one message of each.
	for i := range 40 {
		marker := []byte("NATS/1.0\r\nKV-Operation: DEL\r\n\r\n")
		r, err := call(t, func(done func(any, error)) {
			inFile[0].Propose(stream.AppendPublish(nil, fmt.Sprintf("$KV.a.k%d", 2*i), marker, nil), WaiterFunc(done))
		})
		if err != nil || r.(*stream.Result).Err != nil {
			t.Fatal(r, err)
		}
	}
	eventually(t, "room for puts", func() bool {
		_, err := put(t, inFile[1], "$KV.b.more", value)
		return err == nil
	})
	fill("file again", 1<<20, inFile...)
	file.Store(2 << 20)
	eventually(t, "room by a raised limit", func() bool {
		_, err := put(t, inFile[1], "$KV.b.raised", value)
		return err == nil
	})
}

// A count that runs between the admission of a write and its application must not hand out the same space again.
func TestAllowanceCountsWritesInFlight(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := simfs.New(1, simfs.Journal)
		c := start(t, Options{FS: disk, Name: "S1", Allowance: func() (int64, int64) { return -1, 100_000 }})
		s, value := create(t, c, bucket("a", 1, api.FileStorage)), strings.Repeat("v", 60_000)
		time.Sleep(2 * maintainEvery)
		resume, results := make(chan struct{}), make(chan error, 2)
		disk.SetHook(func(op simfs.Op) error {
			if strings.HasPrefix(op.Kind, "sync") {
				<-resume
			}
			return nil
		})
		for _, subject := range []string{"$KV.a.first", "$KV.a.second"} {
			go func() {
				_, err := put(t, s, subject, value)
				results <- err
			}()
			synctest.Wait()
			c.upkeep.updateQuota(time.Now(), true)
		}
		close(resume)
		if early, late := <-results, <-results; !errors.Is(early, ErrNoSpace) || late != nil {
			t.Errorf("got %v and %v, want one write refused and one stored", early, late)
		}
		if n := s.rep.Load().Reserve(0); n != 0 {
			t.Errorf("%d bytes remain reserved", n)
		}
	})
}
