package peers

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/internal/cluster/peer"
)

type receiver struct {
	name  string
	calls *[]string
}

func (r receiver) Frame(_ uint64, _ peer.Kind, payload []byte) error {
	*r.calls = append(*r.calls, fmt.Sprintf("%s:%s", r.name, payload))
	return nil
}

func (r receiver) TurnEnd() { *r.calls = append(*r.calls, r.name+":end") }

func TestBatchEndsBeforeOtherFrames(t *testing.T) {
	var calls []string
	open := func(name string) func() peer.Receiver { return func() peer.Receiver { return receiver{name, &calls} } }
	b := newBatching([]batched{
		{open("messages"), []peer.Kind{peer.KindMessage, peer.KindTraced}},
		{open("gets"), []peer.Kind{peer.KindTry}},
	}, receiver{"rest", &calls}, slog.Default())
	for i, kind := range []peer.Kind{peer.KindMessage, peer.KindTraced, peer.KindTry, peer.KindCommand, peer.KindMessage} {
		if err := b.Frame(1, kind, fmt.Append(nil, i)); err != nil {
			t.Fatal(err)
		}
	}
	b.TurnEnd()
	want := "messages:0 messages:1 messages:end gets:2 gets:end rest:3 messages:4 messages:end rest:end"
	if got := strings.Join(calls, " "); got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}
