package clusterview

import (
	"fmt"
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/kv"
)

// This file has the findings about how the hosts are set up: their disks, users and backups.

const recoverAdvice = `stop all servers and run "cleat cluster recover --from DIRECTORY" on one that has its data; ` +
	`see docs/recovery.md#recover-from-the-loss-of-a-majority`

// lostDisks describes a cluster that cannot regain its quorum because members run on empty data directories. That
// explains every other problem. It returns "" for any other cluster.
func (v *View) lostDisks() string {
	m := v.Meta
	if m == nil || m.Leader != "" {
		return ""
	}
	var empty []string
	for _, p := range m.Others {
		if s := v.Server(p.Name); p.Offline && s != nil && s.unjoined {
			empty = append(empty, p.Name)
		}
	}
	if len(empty) == 0 || m.Size-len(empty) >= m.Quorum {
		return ""
	}
	return fmt.Sprintf("the cluster has no meta leader, because servers %s run without their data: restart them on their disks. If those are lost, %s",
		strings.Join(empty, ", "), recoverAdvice)
}

// quorumAdvice says what to do if most members are unreachable, as a suffix for a problem.
func (m *Meta) quorumAdvice() string {
	offline := slices.DeleteFunc(slices.Clone(m.Others), func(p *api.PeerInfo) bool { return !p.Offline })
	if len(offline) == 0 || m.Size-len(offline) >= m.Quorum {
		return ""
	}
	return ". Start or reconnect the other servers. Only if their disks are lost, " + recoverAdvice
}

// differingUsers describes the first two members of one version whose users differ, or returns "".
func (v *View) differingUsers() string {
	first := make(map[string]*Server)
	for _, s := range v.Servers {
		switch other := first[s.Version]; {
		case s.users == "" || s.Removed:
		case other == nil:
			first[s.Version] = s
		case other.users != s.users:
			return fmt.Sprintf("the users, password hashes or permissions of servers %s and %s differ: install the same ones on every server, and reload", other.Name, s.Name)
		}
	}
	return ""
}

// WithoutBackup lists the accounts that have streams but no continuous backup, which holds a lock in lockBucket.
// It lists none if no account has ever had one, because the cluster is then backed up in another way, or deliberately not.
func (v *View) WithoutBackup(lockBucket string) (accounts []string) {
	covered := make(map[string]bool)
	for _, g := range v.Groups {
		if bucket, _ := kv.BucketName(g.Stream); bucket == lockBucket {
			covered[g.Account] = !g.backupStopped
		}
	}
	for _, g := range v.Groups {
		if len(covered) > 0 && !covered[g.Account] && !slices.Contains(accounts, g.Account) {
			accounts = append(accounts, g.Account)
		}
	}
	return accounts
}
