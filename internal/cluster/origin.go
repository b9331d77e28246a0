package cluster

import (
	"fmt"
	"time"

	"github.com/cleatkv/cleat/internal/api"
)

// Origin identifies an account of this cluster, for backups.
func (c *Cluster) Origin(account string) *api.ListOrigin {
	return &api.ListOrigin{Cluster: fmt.Sprintf("%016x", c.Identity().Cluster), Account: account, Time: time.Unix(0, c.Clock.Now()).UTC()}
}
