package subject

import "testing"

func TestAnyCaseHoldsInEveryForm(t *testing.T) {
	s := Selection{Allow: []string{"$KV.b.>"}, Deny: []string{"$KV.b.exact", AnyCase("$KV.*.db.>")}}.And(Selection{Allow: []string{">"}})
	_, excluded := SplitFilters(s.Filters())
	for form, has := range map[string]func(string) bool{
		"Has": s.Has, "Covers": s.Covers, "Set": NewSet(s.Filters()).Match, "Scope": s.Scope().Matcher(),
		"exclusions": func(name string) bool { return !NewSet(excluded).Match(name) },
		"Empty":      func(name string) bool { return !s.And(Selection{Allow: []string{name}}).Empty() },
	} {
		for key, want := range map[string]bool{"db.x": false, "DB.x": false, "Db.X.y": false, "DB": true, "exact": false, "EXACT": true} {
			if has("$KV.b."+key) != want {
				t.Errorf("%s: %s is selected: %t", form, key, !want)
			}
		}
	}
}
