package clusters

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/jetstream/backup"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/storage"
)

// A bucket above its size limit is restored while a server is down, and then all servers crash. Every replica must keep
// the backup's deadlines, and end only the keys that were written after the backup's switch.
func TestRestoreSurvivesCrashes(t *testing.T) {
	for i, engine := range []string{"file", "rocksdb"} {
		script(t, uint64(1+i), 3, func(t *testing.T, w *world) {
			b := &bucket{Bucket: kv.Bucket{Name: "saved", Engine: engine, History: 5, Replicas: 3, MaxValueBytes: -1, MaxBytes: 100}}
			now, ttl := time.Now().UnixNano(), []byte(header.Line+"Nats-TTL: 20s\r\n\r\n")
			saved := []storage.Message{
				{Subject: "earlier", Data: []byte("returns")}, {Subject: "earlier", Header: ttl},
				{Subject: "later", Data: []byte("ends")}, {Subject: "later", Header: ttl},
				{Subject: "permanent", Data: []byte("stays"), Header: ttl, Expires: backup.RecordDeadline(0, now)},
				{Subject: "headerless", Data: []byte("ends"), Expires: now + int64(20*time.Second)},
			}
			if err := w.restore(b, saved, &api.Lineage{KeyEndFrom: 3}); err != nil {
				t.Error(err)
				return
			}
			for _, h := range w.hosts {
				h.kill()
			}
			for _, h := range w.hosts {
				h.start()
			}
			time.Sleep(time.Minute)
			for key, want := range map[string]string{"earlier": "returns", "later": "404", "permanent": "stays", "headerless": "404"} {
				m, err := w.hosts[0].request("$JS.API.DIRECT.GET."+kv.StreamName(b.Name)+"."+kv.Subject(b.Name, key), "", nil)
				if err != nil || fmt.Sprintf("%.3s%s", m.status, m.data) != want {
					t.Errorf("%s on %s: %+v, %v, want %s", key, engine, m, err, want)
				}
			}
			w.within(healTime, "all replicas hold the same", (&world{hosts: w.hosts, buckets: []*bucket{b}}).equal)
		})
	}
}

// restore uploads messages, whose subjects are keys, through the first server. It kills the last one before the upload.
func (w *world) restore(b *bucket, messages []storage.Message, lineage *api.Lineage) error {
	var archive bytes.Buffer
	state := new(api.StreamState)
	out, err := backup.NewLineageWriter(&archive, state, lineage, 0)
	if err != nil {
		return err
	}
	for i, m := range messages {
		m.Seq, m.Time, m.Subject = uint64(i+1), time.Now().UnixNano(), kv.Subject(b.Name, m.Subject)
		state.Bytes += m.Size()
		err = cmp.Or(err, out.Message(&m))
	}
	config := b.StreamConfig()
	config.AllowMsgTTL = true
	time.Sleep(5 * time.Second) // The meta group records the format.
	m, refused := w.hosts[0].call("STREAM.RESTORE."+config.Name, map[string]any{"config": config, "state": state})
	if err := cmp.Or(err, out.Close(), refused); err != nil {
		return err
	}
	var to api.StreamRestoreResponse
	if err := json.Unmarshal(m.data, &to); err != nil {
		return err
	}
	time.Sleep(time.Second)
	w.hosts[2].kill()
	time.Sleep(5 * time.Second)
	for _, piece := range [][]byte{archive.Bytes(), nil} {
		if m, err = w.hosts[0].request(to.DeliverSubject, "", piece); err != nil {
			return err
		}
	}
	_, err = m.result()
	return err
}
