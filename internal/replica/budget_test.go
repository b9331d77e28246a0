package replica

import (
	"errors"
	"math"
	"sync/atomic"
	"testing"
)

func TestBudgetSpansReplicas(t *testing.T) {
	const size = 100 << 10
	budget := &Budget{Limit: 5 * size}
	flooded, other := &pendingProposals{budget: budget}, &pendingProposals{budget: budget}
	var status atomic.Pointer[Status]
	status.Store(&Status{Leading: true})
	add := func(in *pendingProposals, size int) error {
		_, err := in.add(&status, 0, size, Cost{}, func(b []byte) []byte { return append(b, make([]byte, size)...) }, lateWaiter{})
		return err
	}
	for range 4 {
		if err := add(flooded, size); err != nil {
			t.Fatal(err)
		}
	}
	inFlight, _ := flooded.take(math.MaxInt)
	if err := add(other, size); !errors.Is(err, ErrOverloaded) {
		t.Errorf("a large command beyond the budget: %v", err)
	}
	budget.Add(size)
	if err := add(other, 100); err != nil {
		t.Errorf("a small command to an idle replica: %v", err)
	}
	budget.Add(-size)
	for _, p := range append(inFlight, other.close(ErrUnavailable)...) {
		p.finish()
	}
	if budget.Used() != 0 {
		t.Errorf("%d bytes are still charged", budget.Used())
	}
}

func TestBudgetSpansAccounts(t *testing.T) {
	const size = 1 << 20
	server := &Budget{Limit: 10 * size}
	for i, want := range []int64{8 * size, 2 * size, budgetMin} {
		account := &Budget{Limit: 8 * size, Server: server}
		for account.Fits(0, size) {
			account.Add(size)
		}
		if account.Used() != want {
			t.Errorf("account %d holds %d bytes, want %d", i, account.Used(), want)
		}
	}
}

func TestServerBudgetAdmitsOneCommandAboveItsLimit(t *testing.T) {
	const size = 16 << 20
	account := &Budget{Limit: 4 * size, Server: &Budget{Limit: size / 2}}
	if !account.Fits(0, size) {
		t.Fatal("the first command is refused")
	}
	account.Add(size)
	if account.Fits(0, size) {
		t.Error("the second command is admitted")
	}
}
