package natskv

import (
	"context"
	"encoding/json"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

const (
	editAttemptsMax = 100
	editPauseMax    = 50 * time.Millisecond
)

// Edit derives a bucket's new configuration from its current state.
type Edit func(*jetstream.StreamInfo) (jetstream.StreamConfig, error)

// EditBucket replaces a bucket's configuration with the result of edit, which runs again if another client changes the
// configuration first. nats-server cannot detect that, so there the last update wins.
func (a API) EditBucket(ctx context.Context, bucket string, edit Edit) error {
	for attempt := 1; ; attempt++ {
		err := a.editOnce(ctx, kv.StreamName(bucket), edit)
		if !HasCode(err, api.ErrConfigChanged.ErrCode) || attempt == editAttemptsMax || !loop.Sleep(ctx, rand.N(editPauseMax)) {
			return err
		}
	}
}

func (a API) editOnce(ctx context.Context, stream string, edit Edit) error {
	var read struct {
		jetstream.StreamInfo
		Exact   json.RawMessage `json:"config"` // with the fields that nats.go does not know
		History *api.History    `json:"cleat_history"`
	}
	if err := a.Request(ctx, "STREAM.INFO."+stream, nil, &read); err != nil {
		return err
	}
	if err := json.Unmarshal(read.Exact, &read.Config); err != nil {
		return err
	}
	cfg, err := edit(&read.StreamInfo)
	if err != nil {
		return err
	}
	if read.History == nil {
		if mark, marked := cfg.Metadata[api.MetadataReplicasAsked]; marked && mark == "" && !a.RaisesReplicas(ctx) {
			delete(cfg.Metadata, api.MetadataReplicasAsked)
		}
		_, err = a.UpdateStream(ctx, cfg)
		return err
	}
	request := struct {
		jetstream.StreamConfig
		Expected json.RawMessage `json:"cleat_expected"`
	}{cfg, read.Exact}
	return a.Request(ctx, "STREAM.UPDATE."+stream, request, nil)
}

// EnableKeyTTLs turns on per-key TTLs if api.StreamConfig.KeyTTLsOnDemand permits it, and reports whether they are on.
func (b *Bucket) EnableKeyTTLs(ctx context.Context) (on bool, err error) {
	if !b.reportsHistory { // On other servers, a program could no longer declare the bucket as before.
		return false, nil
	}
	unchanged := errors.New("unchanged")
	err = b.js.EditBucket(ctx, b.Name, func(info *jetstream.StreamInfo) (jetstream.StreamConfig, error) {
		cfg := info.Config
		on = cfg.AllowMsgTTL
		if !ConfigOf(&cfg).KeyTTLsOnDemand() {
			return cfg, unchanged
		}
		cfg.AllowMsgTTL, cfg.SubjectDeleteMarkerTTL = true, api.OnDemandMarkerTTL
		return cfg, nil
	})
	if errors.Is(err, unchanged) || Denied(err) {
		return on, nil
	}
	return err == nil, err
}

// ConfigOf converts the client library's form of a configuration to the server's.
func ConfigOf(cfg *jetstream.StreamConfig) *api.StreamConfig {
	converted := new(api.StreamConfig)
	text, _ := json.Marshal(cfg) // Both types describe the same JSON.
	_ = json.Unmarshal(text, converted)
	return converted
}
