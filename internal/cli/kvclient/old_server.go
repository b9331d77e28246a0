package kvclient

import (
	"context"
	"fmt"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
)

// formatMin is the oldest cluster format that the tool supports.
const formatMin = 17

// OldServerError refuses an operation, such as "a restore", to which an old cleat server could give a wrong result.
func OldServerError(operation string) *cli.Error {
	return &cli.Error{Code: cli.ExitGeneral,
		Err: fmt.Errorf("%s needs cleat 0.11 or later on the servers; upgrade them, and finalize the upgrade if it is held", operation)}
}

// RefuseOldFormat returns an OldServerError if a cleat server reports a format below formatMin. Not every user may ask
// for the format, so the caller must also check for the features that it relies on.
func (c Client) RefuseOldFormat(ctx context.Context, operation string) error {
	const subject = "CLEAT.UPGRADE.STATUS"
	c.Tolerate(subject)
	var status api.UpgradeStatus
	err := c.Request(ctx, subject, nil, &status)
	if err == nil && status.Format < formatMin {
		return OldServerError(operation)
	}
	return nil
}
