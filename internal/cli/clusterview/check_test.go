package clusterview

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/internal/monitor"
)

// An account sees the findings about the servers and its own streams, and nothing about other accounts.
func TestFindingsOfAnAccount(t *testing.T) {
	v := sampleView()
	for _, g := range v.Groups {
		g.accountID, g.Leader = g.Account, ""
	}
	v.Server("n3").Online = false
	v.Server("n1").setHealth(&monitor.Healthz{
		Errors: []monitor.HealthProblem{{Account: "A", Error: "secret stream"}},
		Warnings: []monitor.HealthWarning{
			{Peer: "n3", Warning: "bad certificate"}, {Peer: "n2", Warning: "one way"}, {Account: "A", Warning: "secret quota"},
		},
	}, func(string) bool { return true })
	for account, want := range map[string]map[string]int{
		"":   {"bad certificate": 1, "one way": 1, "secret": 2, "bucket b": 1, "stream one": 1},
		"A":  {"bad certificate": 1, "one way": 1, "secret": 2, "bucket b": 0, "stream one": 1},
		"$G": {"bad certificate": 1, "one way": 1, "secret": 0, "bucket b": 1, "stream one": 0},
	} {
		text := fmt.Sprint(v.visibleTo(account).Problems(Expectations{}))
		for word, n := range want {
			if strings.Count(text, word) != n {
				t.Errorf("account %q: want %q %d times in %s", account, word, n, text)
			}
		}
	}
}
