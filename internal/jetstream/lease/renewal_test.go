package lease

import (
	"slices"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/subject"
)

func TestRenewalsRoundTrip(t *testing.T) {
	var sent []Renewal
	for i := range renewalErrors {
		sent = append(sent, Renewal{ID: api.LeaseID(uint64(i), time.Minute), Scope: subject.NewScope([]string{"a.>"}, nil)})
	}
	request := EncodeRenewals(sent)
	received, ok := DecodeRenewals(request)
	if !ok || !slices.Equal(received, sent) {
		t.Fatalf("received %v, sent %v", received, sent)
	}
	if _, ok := DecodeRenewals(request[:len(request)-1]); ok {
		t.Error("a truncated request was accepted")
	}
	for i, err := range renewalErrors {
		received[i].Err, received[i].Keys = err, 1000*i
	}
	reply := EncodeOutcomes(received)
	if !DecodeOutcomes(reply, sent) || !slices.Equal(sent, received) {
		t.Errorf("the outcomes are %v, want %v", sent, received)
	}
	if DecodeOutcomes(reply, sent[1:]) || DecodeOutcomes(reply[:2], sent) {
		t.Error("a reply for a batch of another size was accepted")
	}
}
