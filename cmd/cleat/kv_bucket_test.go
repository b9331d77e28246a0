package main

import (
	"slices"
	"testing"

	"github.com/nats-io/nats.go/jetstream"
)

func TestDifferencesInReplicas(t *testing.T) {
	const history, replicas = "history is 1, but 2 was requested", "replicas is 3, but 1 was requested"
	is := jetstream.StreamConfig{MaxMsgsPerSubject: 1, Replicas: 3, MaxMsgSize: -1, MaxBytes: -1}
	for _, c := range []struct {
		request jetstream.KeyValueConfig
		want    []string
	}{
		{jetstream.KeyValueConfig{History: 2}, []string{history}},
		{jetstream.KeyValueConfig{History: 2, Replicas: 1}, []string{history, replicas}},
		{jetstream.KeyValueConfig{}, []string{replicas}},
	} {
		if got := differences(is, c.request); !slices.Equal(got, c.want) {
			t.Errorf("%+v: got %q, want %q", c.request, got, c.want)
		}
	}
}
