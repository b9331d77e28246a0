package clusterview

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/internal/api"
)

func TestRecoverIsAdvisedOnlyWithoutAMajority(t *testing.T) {
	for lost, advised := range []bool{false, false, true} {
		for _, replaced := range []bool{false, true} {
			v := sampleView()
			v.Meta = &Meta{Size: 3, Quorum: 2, Others: []*api.PeerInfo{{Name: "n2"}, {Name: "n3"}}}
			for _, p := range v.Meta.Others[:lost] {
				s := v.Server(p.Name)
				p.Offline, s.Online, s.unjoined, s.Unhealthy = true, replaced, replaced, "no leader"
			}
			problems := v.Problems(Expectations{})
			if strings.Contains(problems[0].Text, "cluster recover") != advised || advised && replaced && len(problems) != 1 {
				t.Errorf("%d lost, replaced %v: %v", lost, replaced, problems)
			}
		}
	}
}

func TestUsersAreComparedWithinAVersion(t *testing.T) {
	v := sampleView()
	v.Server("n1").users, v.Server("n3").users = "a", "b"
	if text := fmt.Sprint(v.Problems(Expectations{})); !strings.Contains(text, "servers n1 and n3 differ") {
		t.Error(text)
	}
	v.Server("n3").Version = "next"
	if text := v.differingUsers(); text != "" {
		t.Error(text)
	}
}

func TestAccountsWithoutBackup(t *testing.T) {
	v := sampleView()
	if got := v.WithoutBackup("locks"); got != nil {
		t.Errorf("without any backup: %v", got)
	}
	v.Groups = append(v.Groups, &Group{Account: "$G", Stream: "KV_locks"})
	if got := v.WithoutBackup("locks"); !slices.Equal(got, []string{"A"}) {
		t.Errorf("got %v", got)
	}
	v.Groups = append(v.Groups, &Group{Account: "A", Stream: "KV_locks", backupStopped: true})
	if got := v.WithoutBackup("locks"); !slices.Equal(got, []string{"A"}) {
		t.Errorf("with a backup that has stopped: %v", got)
	}
}
