package clusterview

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
)

// UpgradeStatus returns the cluster's format and each server's.
func (c Client) UpgradeStatus(ctx context.Context) (*api.UpgradeStatus, error) {
	status, err := c.upgrade(ctx, "STATUS")
	if err == nil {
		raiseLatest(status)
	}
	return status, kvclient.Explain(err, "", "")
}

// raiseLatest sets Latest to the newest format that any server supports. A server that is not upgraded yet reports only
// its own, which would make a rolling upgrade look complete.
func raiseLatest(s *api.UpgradeStatus) {
	for _, server := range s.Servers {
		s.Latest = max(s.Latest, server.Supported)
	}
}

// FinalizeUpgrade raises the cluster format, overriding the servers' --hold-format flag, and returns the new status.
func (c Client) FinalizeUpgrade(ctx context.Context) (*api.UpgradeStatus, error) {
	status, err := c.upgrade(ctx, "FINALIZE")
	return status, systemOnly(err)
}

func (c Client) upgrade(ctx context.Context, verb string) (*api.UpgradeStatus, error) {
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	m, err := c.Conn.RequestWithContext(ctx, c.APIPrefix()+"CLEAT.UPGRADE."+verb, nil)
	if err != nil {
		return nil, err
	}
	var reply struct {
		api.UpgradeStatus
		Error *api.Error `json:"error"`
	}
	if err := json.Unmarshal(m.Data, &reply); err != nil {
		return nil, fmt.Errorf("cannot decode the server's reply: %w", err)
	}
	if reply.Error != nil {
		return nil, &cli.Error{Code: cli.ExitConflict, Err: errors.New(reply.Error.Description),
			Hints: []string{"check the servers: cleat cluster status"}}
	}
	return &reply.UpgradeStatus, nil
}
