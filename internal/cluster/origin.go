package cluster

import (
	"fmt"
	"time"

	"github.com/cleatkv/cleat/internal/api"
)

// Origin returns the cluster id, account and time that identify the source of a backup.
func (c *Cluster) Origin(account string) *api.ListOrigin {
	return &api.ListOrigin{Cluster: fmt.Sprintf("%016x", c.Identity().Cluster), Account: account, Time: time.Unix(0, c.Clock.Now()).UTC()}
}
