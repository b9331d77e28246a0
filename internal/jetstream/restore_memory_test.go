package jetstream

import (
	"archive/tar"
	"bytes"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/klauspost/compress/s2"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/storage"
)

func withFileQuota(bytes int64) func(*Options) {
	return func(o *Options) { o.Quota = func(string) (int64, int64) { return bytes, bytes } }
}

// entryHead returns the start of an archive entry whose data has the given size.
func entryHead(name string, seq uint64, size int) string {
	b := []byte{byte(len(name)), 2}
	b = binary.AppendUvarint(b, seq)
	return string(binary.AppendUvarint(append(b, 0), uint64(size))) + name
}

// tarFile returns a file of a tar archive that declares the given size, and starts with data.
func tarFile(name string, size int, data string) string {
	var b bytes.Buffer
	if err := tar.NewWriter(&b).WriteHeader(&tar.Header{Name: name, Size: int64(size)}); err != nil {
		panic(err)
	}
	return b.String() + data + strings.Repeat("\x00", -len(data)&511)
}

// recordHead returns the start of a record in a block of nats-server's file store.
func recordHead(seq uint64, size int) string {
	b := binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint32(nil, uint32(size)), seq)
	return string(binary.LittleEndian.AppendUint16(binary.LittleEndian.AppendUint64(b, 1), 1))
}

func compress(text string) string {
	var b strings.Builder
	w := s2.NewWriter(&b, s2.WriterConcurrency(1))
	w.Write([]byte(text))
	w.Close()
	return b.String()
}

// beginRestore returns the subject for the pieces of a new restore.
func (s *server) beginRestore(name string) string {
	s.t.Helper()
	var to api.StreamRestoreResponse
	m := s.request("$JS.API.STREAM.RESTORE."+name, "", fmt.Sprintf(`{"config":{"name":%q,"storage":"file"}}`, name))
	if err := json.Unmarshal([]byte(m.data), &to); err != nil || to.Error != nil {
		s.t.Fatal(m.data)
	}
	return to.DeliverSubject
}

func TestRestoreRefusesWhatCannotFit(t *testing.T) {
	const quota, memory = "resource limits exceeded", "need too much memory"
	filters := `{"config":{"durable_name":"c","filter_subjects":[` + strings.Repeat(`"",`, 3<<20) + `""]}}`
	described := `{"durable_name":"c","description":"` + strings.Repeat("x", 15<<20) + `"}`
	var entries, files string
	for i := range 10 {
		entries += compress(entryHead("consumers/c", 0, len(described)+11) + `{"config":` + described + "}")
		files += compress(tarFile(fmt.Sprintf("obs/c%d/meta.inf", i), len(described), described))
	}
	state := "\x16\x02\x00\x00\x00\x00\xff\xff\xff\x01\x00" + strings.Repeat("\x01", 15<<20)
	for _, tt := range []struct{ name, archive, want string }{
		{"message", compress("NATSARC1" + entryHead("a", 1, 63<<20)), quota},
		{"tar message", compress(tarFile("msgs/1.blk", 63<<20, recordHead(1, 63<<20))), quota},
		{"list in a consumer", compress("NATSARC1" + entryHead("consumers/c", 0, len(filters)) + filters), memory},
		{"many consumers", compress("NATSARC1") + entries, memory},
		{"many tar consumers", files, memory},
		{"tar consumer state", compress(tarFile("obs/c/o.dat", len(state), state)), memory},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := startServer(t, withFileQuota(1<<20))
				to := s.beginRestore("S")
				got := s.request(to, "", tt.archive).data
				if got == "" {
					got = s.request(to, "", "\xfe\x01\x00\x00\x00").data // A padding chunk.
				}
				if !strings.Contains(got, tt.want) {
					t.Errorf("reply %.300q, want %q", got, tt.want)
				}
			})
		})
	}
}

// A message that the restore leaves out need not fit in the quota.
func TestRestoreSkipsLargeRemovedMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startServer(t, withFileQuota(1<<20))
		archive := archiveOf(t, nil, 1, storage.Message{Time: 1, Subject: "a", Data: make([]byte, 5<<20)},
			storage.Message{Time: 1, Subject: "a", Data: make([]byte, 900<<10)})
		r := s.restore(`{"name":"S","storage":"file"}`, `,"state":{"first_seq":2,"last_seq":2}`, archive, 0)
		if r.Error != nil || r.StreamInfo.State.Msgs != 1 {
			t.Errorf("%+v", r.Error)
		}
	})
}

// Restores wait for their account's share of the memory, and do not block those of other accounts.
func TestRestoresShareMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startServer(t, nil)
		pool := &s.service.tenants.Get("$G").RestoreMessages
		for i := range 8 {
			s.request(s.beginRestore(fmt.Sprint("S", i)), "", compress("NATSARC1"+entryHead("a", 1, 60<<20)))
		}
		synctest.Wait()
		if pool.Held() != 120<<20 || !s.service.tenants.Get("other").RestoreMessages.Fits(64<<20) {
			t.Errorf("%d MiB are reserved", pool.Held()>>20)
		}
		time.Sleep(3 * restoreStall)
		synctest.Wait()
		if pool.Held() != 0 {
			t.Errorf("%d bytes are reserved after the restores failed", pool.Held())
		}
		large := storage.Message{Time: 1, Subject: "a", Data: make([]byte, 10<<20)}
		for len(s.inbox) > 0 {
			<-s.inbox
		}
		if r := s.restore(`{"name":"L","storage":"file"}`, "", archiveOf(t, nil, 1, large, large), 0); r.Error != nil {
			t.Error(r.Error)
		}
	})
}
