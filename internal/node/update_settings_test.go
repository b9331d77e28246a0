package node

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
)

func TestUpdateWithoutMetadataKeepsTheRetentionWindow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startThree(t, 1, 2, 3)
		cfg := jetstream.KeyValueConfig{Bucket: "b", LimitMarkerTTL: time.Minute, Metadata: map[string]string{api.MetadataRetain: "1h",
			api.MetadataRetainBytes: "100000", api.MetadataAudit: "true", api.MetadataKeepTTL: "true", api.MetadataEphemeral: "e.>", "own": "x"}}
		if _, err := c.createWithKey(1, cfg).PutString(t.Context(), "k", "newer"); err != nil {
			t.Fatal(err)
		}
		nc, js := c.connect(2)
		cfg.Metadata, cfg.Description = nil, "updated"
		if _, err := js.CreateOrUpdateKeyValue(t.Context(), cfg); err != nil {
			t.Fatal(err)
		}
		s, err := js.Stream(t.Context(), "KV_b")
		if err != nil {
			t.Fatal(err)
		}
		edited := s.CachedInfo().Config
		if m := api.WithoutServerMetadata(edited.Metadata); len(m) != 3 || m[api.MetadataRetainBytes] != "100000" || m[api.MetadataAudit] != "true" {
			t.Errorf("the metadata is %v", m)
		}
		const at = "$JS.API.CLEAT.AT.KV_b.$KV.b.k"
		if past := request[api.ReadAtResponse](t, nc, at, `{"revision":1}`); len(past.Entries) != 1 || string(past.Entries[0].Value) != "v" {
			t.Errorf("revision 1 is %+v", past)
		}

		// The command line removes a setting from the configuration that it has read.
		delete(edited.Metadata, api.MetadataRetain)
		delete(edited.Metadata, api.MetadataRetainBytes)
		delete(edited.Metadata, api.MetadataAudit)
		if s, err = js.UpdateStream(t.Context(), edited); err != nil || s.CachedInfo().Config.Metadata[api.MetadataRetain] != "" {
			t.Errorf("the window was not removed: %v", err)
		}
		for _, want := range []string{`stream=KV_b settings="cleat.keep_ttl=true cleat.ephemeral=e.>"`, `stream=KV_b settings="cleat.retain=1h cleat.retain_bytes=100000"`} {
			if strings.Count(c.logged(), want) != 1 {
				t.Errorf("the log does not have exactly one %s", want)
			}
		}
	})
}
