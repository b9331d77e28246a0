package main

import (
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

func TestRemovesSetting(t *testing.T) {
	type config = jetstream.StreamConfig
	retained := config{Metadata: map[string]string{"cleat.retain": "1h", "owner": "ada"}}
	for name, c := range map[string]struct {
		old, edited config
		want        bool
	}{
		"a new setting":      {config{}, retained, false},
		"a changed setting":  {retained, config{Metadata: map[string]string{"cleat.retain": "2h"}}, false},
		"a removed setting":  {retained, config{Metadata: map[string]string{"owner": "ada"}}, true},
		"no more marker TTL": {config{SubjectDeleteMarkerTTL: time.Second}, config{}, true},
		"no more key TTLs":   {config{AllowMsgTTL: true}, config{}, true},
	} {
		if got := removesSetting(&c.old, &c.edited); got != c.want {
			t.Errorf("%s: %v", name, got)
		}
	}
}
