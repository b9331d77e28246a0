package stream

import "testing"

func TestResultsAreReusedOnlyAfterRecycle(t *testing.T) {
	var s Stream
	first := s.results.take(2)[0].(*Result)
	first.Seq = 7
	second := s.results.take(2)[0].(*Result)
	if second.Seq = 8; first.Seq != 7 {
		t.Fatal("a result that a request may still hold was overwritten")
	}
	s.Recycle()
	third := s.results.take(1)
	if len(third) != 1 || third[0] != any(second) || second.Seq != 0 {
		t.Fatalf("after Recycle: %+v", third[0])
	}
	if s.results.take(1)[0] == third[0] {
		t.Fatal("one Recycle allowed two reuses")
	}
}
