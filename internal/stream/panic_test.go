package stream

import (
	"errors"
	"testing"

	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/memory"
)

// panicking is an engine that panics in the middle of a change, or when its records are read.
type panicking struct {
	storage.Engine
	onLoad bool
}

type panickingTx struct{ storage.Tx }

func (panickingTx) SetAux(string, []byte) { panic("poisoned") }
func (e panicking) Begin() storage.Tx     { return panickingTx{e.Engine.Begin()} }

func (e panicking) Aux(key string) ([]byte, bool) {
	if e.onLoad {
		panic("poisoned")
	}
	return e.Engine.Aux(key)
}

func TestPanicLeavesTheEngineUsable(t *testing.T) {
	engine, err := memory.NewStore().Open("e", storage.Options{})
	if err != nil {
		t.Fatal(err)
	}
	contained := func(what string, err error) {
		if _, ok := errors.AsType[*replica.PanicError](err); !ok {
			t.Errorf("%s: %v", what, err)
		}
	}
	_, err = Open(panicking{engine, true}, replica.Entry{})
	contained("open", err)

	s, err := Open(panicking{engine, false}, replica.Entry{})
	if err != nil {
		t.Fatal(err)
	}
	contained("apply", func() (err error) {
		defer replica.Contain(&err)
		_, err = s.Apply(replica.Entry{Index: 1}, 1, [][]byte{EncodeConfigure(&Configure{Revision: 1})})
		return err
	}())
	engine.Begin().Discard() // It blocks if the change is still open.
	if err := engine.Close(); err != nil {
		t.Error(err)
	}
}
