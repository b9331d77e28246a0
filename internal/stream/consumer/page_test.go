package consumer

import (
	"errors"
	"fmt"
	"reflect"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream/changelog"
)

// loadCounter counts the messages that are loaded one by one.
type loadCounter struct {
	storage.Reader
	loads int
}

func (r *loadCounter) Load(seq uint64) (storage.Message, error) {
	r.loads++
	return r.Reader.Load(seq)
}

// brokenScanner fails after a few messages.
type brokenScanner struct{ storage.Scanner }

func (s brokenScanner) Scan(filters []string, from uint64, want int, fn func(*storage.Message) bool) error {
	n := 0
	err := s.Scanner.Scan(filters, from, want, func(m *storage.Message) bool {
		n++
		return n < 10 && fn(m)
	})
	return errors.Join(err, errors.New("the message was erased"))
}

func TestScannedPagesEqualLoadedOnes(t *testing.T) {
	s := newTestStream(t, 1)
	s.begin()
	for i := range 1500 {
		value := "v"
		if i%100 == 0 { // Some pages end at the limit of bytes.
			value = strings.Repeat("v", pageBytesMax/2)
		}
		s.put(fmt.Sprintf("k.%d.%d", i%2, i*i%2003), value)
	}
	s.commit(nil)
	last := s.engine.State().LastSeq
	log := changelog.NewBudget(1 << 20).NewLog(last)
	for _, filter := range []string{">", "k.>", "k.1.>"} {
		for _, since := range []uint64{0, 700, last} {
			c, filters := &PageCursor{Since: since}, []string{filter}
			for from := uint64(1); from <= last; {
				want, err := c.Read(s.engine, nil, log, filters, from)
				r := &loadCounter{Reader: s.engine}
				scanned, errScanned := c.Read(r, s.engine, log, filters, from)
				resumed, errResumed := c.Read(s.engine, brokenScanner{s.engine}, log, filters, from)
				if err := errors.Join(err, errScanned, errResumed); err != nil || !reflect.DeepEqual(scanned, want) || !reflect.DeepEqual(resumed, want) {
					t.Fatalf("%s since %d: the pages from %d differ, error %v", filter, since, from, err)
				}
				if filter != "k.1.>" && r.loads > 2 {
					t.Errorf("since %d: the page from %d took %d loads", since, from, r.loads)
				}
				from = want.Through + 1
			}
		}
	}
}
