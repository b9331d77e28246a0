package jetstream

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/internal/budget"
)

// Four batches of 4 MB are open at a time, with a share of 3 MB.
func TestOpenBatchesShareMemory(t *testing.T) {
	for name, free := range map[string]int64{"with disk space": 1 << 40, "without": 0} {
		t.Run(name, func(t *testing.T) {
			const batches, members, size = 4, 20, 200_000
			s, shares := startServer(t, nil), budget.Divide(60<<20)
			tenants := s.service.tenants
			tenants.Budget.Batches, tenants.Batches = shares.Batches, budget.NewCounter(shares.Batches)
			s.opts.Broker.Uploads.Disk.UseDir(t.TempDir(), func() int64 { return free })
			s.create(`{"name":"S","subjects":["s.>"],"allow_atomic":true,"allow_direct":true}`)
			value := func(batch, n int) string { return strings.Repeat(fmt.Sprintf("%d.%02d", batch, n), size/4) }
			var replies [batches]string
			for n := 1; n <= members; n++ {
				for b := range batches {
					header := fmt.Sprintf("NATS/1.0\r\nNats-Batch-Id: b%d\r\nNats-Batch-Sequence: %d\r\n", b, n)
					if n == members {
						header += "Nats-Batch-Commit: 1\r\n"
					}
					if replies[b] == "" {
						replies[b] = s.request(fmt.Sprint("s.", b, ".", n), header+"\r\n", value(b, n)).data
					}
					if held := shares.Batches - tenants.Batches.Free(); held > shares.Batches/2+members*size {
						t.Fatalf("%d bytes are in memory", held)
					}
				}
			}
			committed := 0
			for b, reply := range replies {
				if strings.Contains(reply, "10210") {
					continue
				}
				committed++
				for n := 1; n <= members; n++ {
					if got := s.request(fmt.Sprint("$JS.API.DIRECT.GET.S.s.", b, ".", n), "", "").data; got != value(b, n) {
						t.Fatalf("batch %d, message %d: %.20q after %s", b, n, got, reply)
					}
				}
			}
			if want := map[bool]int{true: batches, false: 1}[free > 0]; committed != want || s.info("S").State.Msgs != uint64(want*members) {
				t.Errorf("%d batches were committed: %q", committed, replies)
			}
			if left := shares.Batches - tenants.Batches.Free(); left != 0 {
				t.Errorf("%d bytes are still counted", left)
			}
		})
	}
}

func TestBatchNamesItsSizeLimit(t *testing.T) {
	s := startServer(t, nil)
	s.create(`{"name":"S","subjects":["s.>"],"allow_atomic":true}`)
	reply, value := "", strings.Repeat("v", 1<<20)
	for n := 1; n <= 16; n++ {
		reply = s.request("s.a", fmt.Sprintf("NATS/1.0\r\nNats-Batch-Id: b\r\nNats-Batch-Sequence: %d\r\n\r\n", n), value).data
	}
	if !strings.Contains(reply, "10199") || !strings.Contains(reply, "limit of 16 MiB") {
		t.Errorf("the reply to the message that exceeds the limit: %s", reply)
	}
}
