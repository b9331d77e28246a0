package tenant

import "testing"

func TestNoUserTakesAWholeShare(t *testing.T) {
	s := Share{pool: &pool{limit: 1000, minimum: 10}}
	for s.TakeFor("greedy", 1) {
	}
	taken := s.Held()
	if taken < 900 || !s.TakeFor("other", 50) {
		t.Fatalf("the first user took %d", taken)
	}
	s.ReturnFor("greedy", taken)
	s.ReturnFor("other", 50)
	if s.Held() != 0 || len(s.users) != 0 {
		t.Errorf("%d units and %d users are left", s.Held(), len(s.users))
	}
}
