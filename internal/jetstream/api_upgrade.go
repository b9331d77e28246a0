package jetstream

import (
	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/meta"
)

// upgradeRoutes are the API requests about the cluster format (the version of its Raft commands and files). Only the
// system account may finalize an upgrade.
func upgradeRoutes() []route {
	return []route{
		{subject: "CLEAT.UPGRADE.STATUS", kind: "upgrade_status_response", handle: func(c *call) { clusterCall{c}.upgradeStatus() }, reads: true, also: true},
		{subject: "CLEAT.UPGRADE.FINALIZE", kind: "upgrade_status_response", handle: func(c *call) { clusterCall{c}.finalizeUpgrade() }, system: true},
	}
}

func (c clusterCall) upgradeStatus() {
	c.readMeta(func(*meta.Machine) {
		c.respond(&api.UpgradeResponse{Header: c.header(), UpgradeStatus: c.svc.cluster.UpgradeStatus()})
	})
}

func (c clusterCall) finalizeUpgrade() {
	c.readMeta(func(*meta.Machine) {
		c.svc.cluster.FinalizeUpgrade(func(err error) {
			if err != nil {
				c.changed(err)
				return
			}
			c.later(c.upgradeStatus)
		})
	})
}
