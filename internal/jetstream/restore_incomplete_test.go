package jetstream

import (
	"encoding/json"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/storage"
)

func TestIncompleteStreamAnswersNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startServer(t, nil)
		const config = `{"name":"KV_B","subjects":["$KV.B.>"],"storage":"file","allow_direct":true,"max_msgs_per_subject":1}`
		var to api.StreamRestoreResponse
		if err := json.Unmarshal([]byte(s.request("$JS.API.STREAM.RESTORE.KV_B", "", `{"config":`+config+`}`).data), &to); err != nil || to.Error != nil {
			t.Fatal(err, to.Error)
		}
		s.request(to.DeliverSubject, "", string(archiveOf(t, nil, 1, storage.Message{Time: 1, Subject: "$KV.B.k", Data: []byte("old")})))
		time.Sleep(restoreStall - time.Second) // A slow restore is not an abandoned one.
		s.await("KV_B", func(info *api.StreamInfo) bool { return info.State.Msgs == 1 })

		for subject, body := range map[string]string{
			"STREAM.MSG.GET.KV_B":  `{"last_by_subj":"$KV.B.k"}`,
			"STREAM.SNAPSHOT.KV_B": `{"deliver_subject":"x"}`,
			"CLEAT.LEASE.GRANT.B":  `{"ttl":1000000000}`,
			"STREAM.PURGE.KV_B":    ``,
			"STREAM.UPDATE.KV_B":   config,
			"STREAM.CREATE.KV_B":   config,
			"CONSUMER.CREATE.KV_B": `{"stream_name":"KV_B","config":{"deliver_subject":"x"}}`,
		} {
			if reply := s.request("$JS.API."+subject, "", body).data; !strings.Contains(reply, "being restored") {
				t.Errorf("%s: %s", subject, reply)
			}
		}
		if s.publish("$JS.API.DIRECT.GET.KV_B.$KV.B.k", "", "")+s.publish("$KV.B.k", "", "new") > 0 {
			t.Error("the stream takes direct gets or puts")
		}
	})
}

// After a crash the stream is still there, but its restore is not.
func TestAbandonedRestoreIsRemoved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startServer(t, nil)
		for name, config := range map[string]*api.StreamConfig{"HALF": new(api.StreamConfig).ForRestore(), "PARTS": new(api.StreamConfig).ForParts()} {
			config.Name, config.Storage, config.Replicas = name, api.FileStorage, 1
			done := make(chan error, 1)
			s.cluster.CreateStream(s.account.Name(), config, meta.Limits{StoreBytes: -1, MemoryBytes: -1}, func(_ *cluster.Stream, _ bool, err error) { done <- err })
			if err := <-done; err != nil {
				t.Fatal(err)
			}
		}
		s.restart()
		time.Sleep(5 * time.Second)
		if reply := s.request("$JS.API.STREAM.NAMES", "", "").data; !strings.Contains(reply, `["PARTS"]`) {
			t.Error(reply)
		}
	})
}
