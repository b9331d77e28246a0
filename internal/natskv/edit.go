package natskv

import (
	"context"
	"encoding/json"
	"math/rand/v2"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

const (
	editAttemptsMax = 100
	editPauseMax    = 50 * time.Millisecond
)

// EditStream replaces a stream's configuration with the result of edit, which runs again if another client changes the
// configuration first. Older servers and nats-server cannot detect that, so there the last update wins.
func (a API) EditStream(ctx context.Context, stream string, edit func(*jetstream.StreamInfo) jetstream.StreamConfig) error {
	for attempt := 1; ; attempt++ {
		err := a.editOnce(ctx, stream, edit)
		if !HasCode(err, api.ErrConfigChanged.ErrCode) || attempt == editAttemptsMax || !loop.Sleep(ctx, rand.N(editPauseMax)) {
			return err
		}
	}
}

func (a API) editOnce(ctx context.Context, stream string, edit func(*jetstream.StreamInfo) jetstream.StreamConfig) error {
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
	cfg := edit(&read.StreamInfo)
	if read.History != nil { // The server is cleat 0.5 or later, although others in its cluster may not be.
		request := struct {
			jetstream.StreamConfig
			Expected json.RawMessage `json:"cleat_expected"`
		}{cfg, read.Exact}
		if err := a.Request(ctx, "STREAM.UPDATE."+stream, request, nil); !HasCode(err, api.ErrInvalidJSON.ErrCode) {
			return err
		}
	}
	_, err := a.UpdateStream(ctx, cfg)
	return err
}
